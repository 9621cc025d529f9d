//! Parses a recipe, and describes the accepted syntax as a JSON Schema.
//!
//! A first pass reads the top level, with only the name and the kind of each output. One more pass
//! for each kind then reads its outputs into the struct that `syntax` declares for it.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsString;
use std::path::Path;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema, schema_for};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use serde_saphyr::Spanned;
use vp_input::text::abbreviate;
use vp_input::yaml::{self, add_pasting_trace};

use super::error::{InvalidRecipe, Problem};
use super::resolved::{Kind, LiveVideo, Output, Recipe};
use super::setting::{Choice, Setting, normalize_keyword};
use super::syntax::{self, OutputSettings};
use super::yaml::read_outputs;
use crate::model::edits::{Edits, Watermark, check_image};

const MAX_FILE_NAME_BYTES: usize = 100;
const MAX_OUTPUTS: usize = 1000;
const MAX_SUMMARY_CHARACTERS: usize = 2000;
/// Every output has these keys, whatever its kind.
const COMMON_KEYS: [&str; 2] = ["name", "kind"];

const PARSERS: [OutputParser; 8] = [
    OutputParser::new::<syntax::Transcode>("transcode", &[".mp4"]),
    OutputParser::new::<syntax::Hls>("hls", &[".m3u8"]),
    OutputParser::new::<syntax::Audio>("audio", &[".m4a"]),
    OutputParser::new::<syntax::Poster>("poster", &[".jpg", ".jpeg"]),
    OutputParser::new::<syntax::ContactSheet>("contact_sheet", &[".jpg", ".jpeg"]),
    OutputParser::new::<syntax::Thumbnails>("thumbnails", &[".vtt"]),
    OutputParser::new::<syntax::Captions>("captions", &[".vtt"]),
    OutputParser::new::<syntax::Rows>("rows", &[".jsonl"]),
];

/// A recipe lists the outputs that a job makes from its video.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Recipe")]
struct RecipeFile {
    /// The recipe's title in the web app's menu, where about 25 characters fit.
    summary: String,
    /// The outputs to make. Their names must differ even without their extensions.
    #[schemars(with = "Vec<OutputHeader>", length(min = 1))]
    outputs: Spanned<Vec<OutputHeader>>,
    /// Edits for all outputs. A job's own trim, loudness or watermark replaces the recipe's.
    #[serde(default)]
    edits: Setting<Edits>,
    /// The name of a function whose `transform` changes each frame before it reaches any video,
    /// poster, contact sheet or thumbnail.
    #[serde(default)]
    transform: Setting<String>,
    /// What becomes of a live stream's video: `ladder` encodes it, `copy` records it as it was
    /// sent, and `none` keeps only the rows. It has no effect on files.
    #[serde(default)]
    live_video: Choice<LiveVideo>,
}

#[derive(Deserialize)]
struct OutputHeader {
    name: Spanned<String>,
    kind: Spanned<String>,
}

impl Recipe {
    /// Parses the YAML `text` of the recipe `name`. `file` is used only in error messages.
    ///
    /// # Errors
    /// The error names the line, what is wrong there, and what is allowed.
    pub fn parse(name: &str, file: &str, text: &str) -> Result<Self, InvalidRecipe> {
        Self::parse_with(name, file, text, |_| Err("the watermark's image is missing".to_owned()))
    }

    /// Works like [`Self::parse`], but lets the caller supply the watermark's image.
    ///
    /// # Errors
    /// An error of `load_watermark` is reported at the line of the edits.
    pub fn parse_with(
        name: &str,
        file: &str,
        text: &str,
        load_watermark: impl FnOnce(&Watermark) -> Result<Vec<u8>, String>,
    ) -> Result<Self, InvalidRecipe> {
        let refuse = |line, message| InvalidRecipe { file: file.into(), line, message };
        parse_recipe(name, text, load_watermark).map_err(|Problem { line, message }| {
            refuse(line, add_pasting_trace(message, text, line))
        })
    }

    /// Checks the limits for a new recipe. A stored one is exempt, because it must always open.
    ///
    /// # Errors
    /// The message states the limit.
    pub fn check_limits(&self) -> Result<(), String> {
        let characters = self.summary.chars().count();
        if characters > MAX_SUMMARY_CHARACTERS {
            let allowed = MAX_SUMMARY_CHARACTERS;
            return Err(format!("the summary has {characters} characters; allowed: {allowed}"));
        }
        if self.outputs.len() > MAX_OUTPUTS {
            return Err(format!("it has {} outputs; allowed: {MAX_OUTPUTS}", self.outputs.len()));
        }
        Ok(())
    }

    /// Adds the output `FUNCTION.jsonl`.
    ///
    /// # Errors
    /// Another output has that name.
    pub fn add_rows_output(&mut self, function: &str) -> Result<(), String> {
        let kind = Kind::Rows { function: function.to_owned() };
        let output = Output { name: format!("{function}.jsonl"), kind };
        let mut earlier = EarlierOutputs::default();
        self.outputs.iter().chain([&output]).try_for_each(|output| earlier.add(output))?;
        self.outputs.push(output);
        Ok(())
    }
}

fn parse_recipe(
    name: &str,
    text: &str,
    load_watermark: impl FnOnce(&Watermark) -> Result<Vec<u8>, String>,
) -> Result<Recipe, Problem> {
    let Some(file) = yaml::parse::<Option<RecipeFile>>(text)? else {
        let message = "the file is empty; a recipe needs a summary and outputs".to_owned();
        return Err(Problem { line: 1, message });
    };
    if file.outputs.value.is_empty() {
        return Err(Problem::new(&file.outputs, "outputs is empty; at least one output is needed"));
    }

    let outputs = parse_outputs(text, &file.outputs.value)?;

    let mut edits = Edits::default();
    let mut watermark_png = None;
    if let Some(setting) = file.edits.get() {
        edits = setting.value.clone();
        edits.check().map_err(|message| Problem::new(setting, message))?;
        if let Some(watermark) = &edits.watermark {
            let png =
                load_watermark(watermark).map_err(|message| Problem::new(setting, message))?;
            check_image(&png).map_err(|message| Problem::new(setting, message))?;
            watermark_png = Some(png);
        }
    }

    let transform = file.transform.get().map(|name| syntax::resolve_function("transform", name));
    Ok(Recipe {
        name: name.to_owned(),
        summary: file.summary,
        outputs,
        edits,
        watermark_png,
        transform: transform.transpose()?,
        live_video: file.live_video.resolve("live_video")?,
        functions: BTreeMap::new(),
    })
}

fn parse_outputs(text: &str, headers: &[OutputHeader]) -> Result<Vec<Output>, Problem> {
    let mut kind_names = Vec::new();
    for header in headers {
        let kind_name = normalize_keyword(&header.kind.value);
        let Some(parser) = PARSERS.iter().find(|parser| parser.kind == kind_name) else {
            let kinds = PARSERS.map(|parser| parser.kind);
            return Err(Problem::not_allowed("kind", &header.kind, &kinds.join(", ")));
        };
        parser.check_file_name(&header.name)?;
        kind_names.push(parser.kind);
    }

    let mut kinds_by_index = BTreeMap::new();
    for parser in PARSERS.iter().filter(|parser| kind_names.contains(&parser.kind)) {
        let flags: Vec<bool> = kind_names.iter().map(|name| *name == parser.kind).collect();
        parser.check_keys(text, &flags)?;
        let indexes = (0..flags.len()).filter(|index| flags[*index]);
        kinds_by_index.extend(indexes.zip((parser.read_settings)(text, &flags)?));
    }

    let mut earlier = EarlierOutputs::default();
    let mut outputs = Vec::new();
    for (header, kind) in headers.iter().zip(kinds_by_index.into_values()) {
        let output = Output { name: header.name.value.clone(), kind };
        earlier.add(&output).map_err(|message| Problem::new(&header.name, message))?;
        outputs.push(output);
    }
    Ok(outputs)
}

/// What the next output must agree with.
#[derive(Default)]
struct EarlierOutputs {
    stems: HashSet<OsString>,
    has_captions: bool,
    av1_preset: Option<String>,
}

impl EarlierOutputs {
    /// Checks that an output can be made together with the ones before it.
    fn add(&mut self, output: &Output) -> Result<(), String> {
        // Further files are named after the stem: `hls.m3u8` also creates `hls-720p.m3u8`.
        let name = &output.name;
        if !self.stems.insert(Path::new(name).file_stem().unwrap_or_default().to_owned()) {
            return Err(format!("output {name:?}: names must differ without their extensions"));
        }

        let is_captions = matches!(output.kind, Kind::Captions { .. });
        if is_captions && self.has_captions {
            return Err("only one output can be captions".to_owned());
        }
        self.has_captions |= is_captions;

        // SVT-AV1 2.3 can crash if the encoders of one process have different presets.
        if let Some(preset) = output.kind.find_av1_preset() {
            let first = self.av1_preset.get_or_insert_with(|| preset.to_owned());
            if first != preset {
                return Err(format!("all AV1 outputs need the same video.preset; use {first}"));
            }
        }
        Ok(())
    }
}

/// Connects a value of `kind` with its file extensions and the struct of its settings.
struct OutputParser {
    kind: &'static str,
    extensions: &'static [&'static str],
    read_settings: fn(text: &str, flags: &[bool]) -> Result<Vec<Kind>, Problem>,
    describe_settings: fn(&mut SchemaGenerator) -> Schema,
}

impl OutputParser {
    const fn new<T: OutputSettings>(
        kind: &'static str,
        extensions: &'static [&'static str],
    ) -> Self {
        Self {
            kind,
            extensions,
            read_settings: |text, flags| {
                read_outputs::<T>(text, flags)?.iter().map(T::resolve).collect()
            },
            describe_settings: T::json_schema,
        }
    }

    fn check_file_name(&self, setting: &Spanned<String>) -> Result<(), Problem> {
        let name = &setting.value;
        if name.len() > MAX_FILE_NAME_BYTES {
            let allowed = format!("up to {MAX_FILE_NAME_BYTES} characters");
            return Err(Problem::not_allowed("output name", setting, &allowed));
        }

        let is_safe =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
                && !name.starts_with('.');
        if !is_safe {
            let allowed = "letters, digits, dots, dashes and underscores, with no dot at the start";
            return Err(Problem::not_allowed("output name", setting, allowed));
        }

        if !self.extensions.iter().any(|extension| name.ends_with(extension)) {
            let allowed = format!("names ending in {}", self.extensions.join(" or "));
            let message = format!("output name is {name:?}; allowed for {}: {allowed}", self.kind);
            return Err(Problem::new(setting, message));
        }
        Ok(())
    }

    /// Refuses unknown keys. Serde's `deny_unknown_fields` would also refuse the common keys.
    fn check_keys(&self, text: &str, flags: &[bool]) -> Result<(), Problem> {
        let schema = (self.describe_settings)(&mut SchemaGenerator::default());
        let properties = schema.get("properties").and_then(Value::as_object);
        let settings: Vec<&str> =
            properties.into_iter().flatten().map(|(key, _)| key.as_str()).collect();
        let is_known = |key: &str| COMMON_KEYS.contains(&key) || settings.contains(&key);

        let outputs: Vec<HashMap<Spanned<String>, IgnoredAny>> = read_outputs(text, flags)?;
        let first_unknown = outputs
            .iter()
            .flat_map(HashMap::keys)
            .filter(|key| !is_known(&key.value))
            .min_by_key(|key| (key.referenced.line(), &key.value));
        let Some(key) = first_unknown else { return Ok(()) };

        let allowed = settings.join(", ");
        let name = abbreviate(&key.value);
        let message = format!("{name} does not belong to {}; allowed: {allowed}", self.kind);
        Err(Problem::new(key, message))
    }

    /// Builds the schema of an output of this kind, from its settings and the common keys.
    fn describe_output(&self, generator: &mut SchemaGenerator) -> Value {
        let extensions = self.extensions.join("` or `");
        let mut schema = (self.describe_settings)(generator).to_value();
        schema["properties"]["kind"] = json!({"type": "string", "const": self.kind});
        schema["properties"]["name"] = json!({
            "type": "string",
            "description": format!("The file name, ending in `{extensions}`."),
            "pattern": format!("({})$", self.extensions.join("|").replace('.', r"\.")),
            "maxLength": MAX_FILE_NAME_BYTES,
        });
        let mut required = COMMON_KEYS.map(Value::from).to_vec();
        required.extend(schema["required"].as_array().cloned().unwrap_or_default());
        schema["required"] = required.into();
        schema["additionalProperties"] = json!(false);
        schema
    }
}

impl JsonSchema for OutputHeader {
    fn schema_name() -> Cow<'static, str> {
        "Output".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let kinds = PARSERS.map(|parser| parser.describe_output(generator));
        json_schema!({"oneOf": kinds})
    }
}

/// Describes every key of a recipe with its meaning, limits and default. The recipe reference is
/// generated from this, and `vpctl recipes schema` prints it.
pub fn schema() -> Schema {
    schema_for!(RecipeFile)
}
