"""Each case changes a small interface. A break must fail, until the changelog has its step."""

import json

import api
import check
import printed
import pytest
from names import find_breaks, read_commands, read_schema, read_shipped_recipes

COMMANDS = """
## vpctl

- `-o, --format FORMAT`: Output format (`table`, `json`) [default: table] [env: VP_FORMAT]

### vpctl jobs show

- `JOB...`: Job ids
- `[FILE]`: A file
- `--owner NAME`: The owner
- `--wait`: Wait
"""
RECIPES = "## Shipped recipes\n\n| `web` | Web video | `video.mp4`, `poster.jpg` |\n"
SCHEMA = """{
  "properties": {
    "lease_ms": {"type": "integer", "default": 4000, "minimum": 2000, "maximum": 60000},
    "core": {"type": "object", "default": {"min": 3}},
    "outputs": {"type": "array", "items": {"$ref": "#/$defs/Output"}}
  },
  "required": [],
  "$defs": {"Output": {"oneOf": [{"properties": {
    "kind": {"const": "hls"}, "effect": {"type": "string", "enum": ["none", "edges"]}
  }}]}}
}"""
JSON_PAGE = """
## Exit codes

| 64 | Wrong usage |

## JSON output

A job's `state` is `done` or `timed_out`.

```text
jobs list   [Job]
jobs cancel job cancel_requested
jobs retry  retry
volumes list
            [volume zone]
Job         job outputs[name bytes] (a remark)
            type
```
"""
SOURCES = {
    "vpctl/src/commands/jobs.rs": 'json!({"job": id, "cancel_requested": true})',
    "vpctl/src/commands/retry.rs": 'json!({"retry": id})',
    "proto/other.proto": "message Unrelated {\n  string retry = 1;\n}",
    "proto/operators.proto": "message Volume {\n  string volume = 1;\n  string zone = 2;\n}",
    "pipeline/job.rs": """
#[derive(Serialize)]
pub struct Job {
    pub job: String,
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(flatten)]
    pub result: JobResult,
    #[serde(skip)]
    pub etag: String,
}
#[derive(Serialize)]
struct JobResult {
    outputs: Vec<Output>,
}
#[derive(Serialize)]
struct Output {
    name: String,
    bytes: u64,
}
pub enum State {
    Done,
    TimedOut,
}
""",
}
VARIABLES = 'manual: VP_STATE aws_access_key | code: "VP_STATE" "aws_access_key"'
DOCUMENT = """{
  "openapi": "3.1.0", "info": {"title": "vp", "version": "1"},
  "paths": {"/api/jobs": {"post": {
    "operationId": "createJob",
    "parameters": [{"in": "query", "name": "limit", "schema": {"type": "integer", "default": 30}}],
    "requestBody": {"content": {"application/json": {"schema":
      {"type": "object", "properties": {"recipe": {"type": "string"}}, "required": []}}}},
    "responses": {"200": {"description": "Done", "content": {"application/json": {"schema":
      {"type": "object", "properties": {
        "state": {"type": "string", "enum": ["open", "done"]},
        "live": {"anyOf": [
          {"type": "object", "properties": {"lag_s": {"type": "number"}}}, {"type": "null"}]}
      }}}}}}
  }}},
  "webhooks": {"job": {"post": {"requestBody": {"content": {"application/json": {"schema":
    {"type": "object", "properties": {"cpu_s": {"type": "number"}}}}}}}}},
  "components": {"responses": {"Error404": {"description": "Its codes are: no-job, no-file."}}}
}"""


def read_variables(text):
    manual, code = text.split("|")
    return check.read_variables(manual, manual, {"deploy/src/keys.rs": code})


READERS = {
    COMMANDS: read_commands,
    RECIPES: read_shipped_recipes,
    SCHEMA: lambda text: read_schema("config.yaml", json.loads(text)),
    JSON_PAGE: printed.read_names,
    VARIABLES: read_variables,
    DOCUMENT: lambda text: api.read_error_codes(json.loads(text)),
}


def find_breaks_of_edit(old, new):
    """Replaces `old` in the one interface that has it."""
    [before] = [text for text in READERS if old in text]
    after = before.replace(old, new)
    breaks = list(find_breaks(READERS[before](before), READERS[before](after)))
    if before == DOCUMENT:
        breaks += api.find_breaks(json.loads(before), json.loads(after))
    return breaks


def write_changelog(steps, heading="Unreleased", subheading="Upgrade steps"):
    newer = "" if heading == "Unreleased" else "## Unreleased\n\n"
    return f"{newer}## {heading}\n\n### {subheading}\n\n{steps}\n"


@pytest.mark.parametrize(
    "old, new, subject",
    [
        ("vpctl jobs show", "vpctl jobs view", "the command `vpctl jobs show`"),
        ("--owner", "--user", "the option `vpctl jobs show --owner`"),
        ("-o, ", "", "the option `vpctl --format`"),
        ("VP_FORMAT", "VP_OUTPUT", "the option `vpctl --format`"),
        ("`json`)", "`yaml`)", "the option `vpctl --format`"),
        ("default: table", "default: json", "the option `vpctl --format`"),
        ("The owner", "The owner [required]", "the option `vpctl jobs show --owner`"),
        ("The owner", "The owner (`me`, `all`)", "the option `vpctl jobs show --owner`"),
        ("`--wait`", "`--wait SECONDS`", "the option `vpctl jobs show --wait`"),
        (": Wait", ": Wait\n- `--to DIR`: To [required]", "the option `vpctl jobs show --to`"),
        ("[FILE]", "FILE", "argument 2 of `vpctl jobs show`"),
        ("JOB...", "JOB", "argument 1 of `vpctl jobs show`"),
        ("`web`", "`site`", "the recipe `web`"),
        (", `poster.jpg`", "", "the recipe `web`"),
        ("lease_ms", "lease_s", "the key `lease_ms` of config.yaml"),
        ('"integer", "default": 4000', '"string", "default": 4000', "the key `lease_ms` of"),
        ("4000", "5000", "the key `lease_ms` of"),
        ("2000", "3000", "the key `lease_ms` of"),
        ("60000", "50000", "the key `lease_ms` of"),
        ('"required": [],', '"required": ["lease_ms"],', "the key `lease_ms` of"),
        ('"min": 3', '"min": 5', "the key `core` of"),
        ('"hls"', '"dash"', "the key `outputs.hls` of"),
        (', "edges"', "", "the key `outputs.hls.effect` of"),
        ("cancel_requested", "is_cancelled", "the JSON key `cancel_requested` of `jobs cancel`"),
        ("name bytes", "name size", "the JSON key `outputs.bytes` of `Job`"),
        ("[name bytes]", "{name bytes}", "the JSON key `outputs` of `Job`"),
        ("`timed_out`", "`late`", "a job's `state` in JSON"),
        ("| 64 |", "| 65 |", "the exit code `64`"),
        ('"VP_STATE"', '"VP_HOME"', "the variable `VP_STATE`"),
        ('"aws_access_key"', '"key"', "the key `aws_access_key` of .env"),
        ("/api/jobs", "/api/videos", "`POST /api/jobs`"),
        ("createJob", "addJob", "`POST /api/jobs`"),
        ('"default": 30', '"default": 10', "`limit` of `POST /api/jobs`"),
        ('"required": []}', '"required": ["recipe"]}', "`recipe` of `POST /api/jobs`"),
        ('"open", ', "", "`state` of `POST /api/jobs`"),
        ("lag_s", "lag_ms", "`lag_s` of `POST /api/jobs`"),
        ('"cpu_s": {"type": "number"', '"cpu_s": {"type": "string"', "`cpu_s` of the webhook"),
        ("no-job, ", "", "the API's error code `no-job`"),
    ],
)
def test_a_break_fails_until_the_requested_step_is_written(old, new, subject):
    breaks = find_breaks_of_edit(old, new)
    [reported] = {change.subject for change in breaks}
    assert reported.startswith(subject)

    draft = check.request_steps(breaks, "", "Unreleased").splitlines()[-1]
    step = draft.replace(check.PLACEHOLDER, "use the new one.")
    assert check.request_steps(breaks, write_changelog(draft), "Unreleased")
    assert not check.request_steps(breaks, write_changelog(step), "Unreleased")


@pytest.mark.parametrize(
    "old, new",
    [
        (": Wait", ": Wait\n- `--new`: New\n\n### vpctl new\n\n- `NAME`: A name"),
        ("`--wait`", "`-w, --wait`"),
        ("`json`)", "`json`, `yaml`)"),
        ("JOB...", "[ID...]"),
        ("`poster.jpg`", "`poster.jpg`, `sheet.jpg`"),
        ('"integer", "default": 4000', '"number", "default": 4000'),
        ("2000", "1000"),
        ('"min": 3', '"min": 3, "max": 3'),
        ('"edges"', '"edges", "blur"'),
        ("name bytes", "name sha256 bytes"),
        ('"open", ', '"open", "paused", '),
        ('"lag_s"', '"rows": {"type": "integer"}, "lag_s"'),
        ('"cpu_s"', '"owner": {"type": "string"}, "cpu_s"'),
    ],
)
def test_an_addition_passes(old, new):
    assert find_breaks_of_edit(old, new) == []


STEP = "- `vpctl jobs show --owner`: use `--user`."


@pytest.mark.parametrize(
    "changelog, is_excused",
    [
        (write_changelog("- `vpctl -o` and `vpctl jobs\n  show --owner`:\n  use `--user`."), True),
        (write_changelog(f"- No colon\n{STEP}"), True),
        (write_changelog(STEP, heading="0.1.0 (2027-01-06)"), False),
        (write_changelog(STEP, subheading="Added"), False),
        (write_changelog("- `vpctl jobs show --owner`:\n- `vpctl -o`: use `-f`."), False),
        (write_changelog("- `vpctl jobs show --owner-id`: use `--user`."), False),
        (write_changelog("- `vpctl -u`: use `vpctl jobs show --owner`: it is the same."), False),
    ],
)
def test_only_an_unreleased_step_for_that_name_counts(changelog, is_excused):
    breaks = find_breaks_of_edit("--owner", "--user")
    assert (check.request_steps(breaks, changelog, "Unreleased") == "") == is_excused


def test_the_names_are_recorded_exactly_once_for_each_release():
    changelog = "## Unreleased\n\n## 0.2.0 (2027-02-01)\n\n## 0.1.0 (2027-01-06)\n"
    assert check.choose_heading(changelog, "0.1.0", is_recording=True) == "0.2.0 (2027-02-01)"
    assert check.choose_heading(changelog, "0.2.0", is_recording=False) == "Unreleased"
    with pytest.raises(SystemExit, match="--record"):
        check.choose_heading(changelog, "0.1.0", is_recording=False)
    with pytest.raises(SystemExit, match="once"):
        check.choose_heading(changelog, "0.2.0", is_recording=True)


@pytest.mark.parametrize(
    "old, new, subject",
    [
        ("cancel_requested", "is_cancelled", "`jobs cancel`"),
        ('"retry"', '"id"', "`jobs retry`"),
        ("string zone", "string place", "`volumes list`"),
        ("bytes: u64", "size: u64", "`outputs` of `Job`"),
        ("bytes: u64", "bytes: u64,\n    undocumented: u64", "`outputs` of `Job`"),
        ("outputs: Vec", "files: Vec", "`Job`"),
        ('rename = "type"', 'rename = "kind"', "`Job`"),
        ("TimedOut", "Late", "a job's `state`"),
        ("pub enum", '#[serde(rename_all = "UPPERCASE")]\npub enum', "a job's `state`"),
    ],
)
def test_a_json_key_that_changes_only_in_the_code_is_noticed(old, new, subject):
    assert list(printed.find_mismatches(JSON_PAGE, SOURCES)) == []

    sources = {path: source.replace(old, new) for path, source in SOURCES.items()}
    [mismatch] = printed.find_mismatches(JSON_PAGE, sources)
    assert subject in mismatch
