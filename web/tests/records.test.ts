// What the real vpctl writes, the web app reads, and the reverse. This file also runs the cases
// that it shares with pipeline/store. job-records.test.ts does the same for jobs.

import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { after, test } from "node:test";
import { isValidOwner, sha256 } from "../service/storage/ids.ts";
import { parseRecord } from "../service/storage/record-store.ts";
import { keys } from "../service/storage/records.ts";
import { NewStream } from "../service/model/schema.ts";
import { SharedSettings } from "../service/storage/shared-settings.ts";
import { formatUrls, isStreamId } from "../service/live/streams.ts";
import { createApiClient } from "./support/api-client.ts";
import { submitVideo } from "./support/fake-pipeline.ts";
import { buckets, startHarness, waitUntil } from "./support/harness.ts";

const ROOT = path.join(import.meta.dirname, "../..");
const UPLOAD = { name: "a.mp4", bytes: 5, recipe: "web", multipart: true };

const harness = await startHarness();
after(() => harness.stop());

const put = (key: string, value: unknown) =>
  harness.put(buckets.cluster, key, JSON.stringify(value));
const damage = (key: string) => harness.put(buckets.cluster, key, '{"secret": hunter2');
const createUser = async (name: string) =>
  createApiClient(harness.url, await harness.createUser(name));
const readCases = async (name: string) =>
  JSON.parse(await readFile(path.join(ROOT, `tests/cases/${name}.json`), "utf8"));
const waitForReport = (key: string) =>
  waitUntil(`${key} is reported`, () => harness.log.some((line) => line.includes(key)));

await put(keys.LIVE_INGEST, { rtmp: "rtmp://host:1935", srt: "srt://host:8890" });

const { vpctl } = harness;
const vpctlJson = async (...args: string[]) =>
  JSON.parse((await vpctl("-o", "json", ...args)).stdout);

async function createFile(name: string, text: string): Promise<string> {
  const file = path.join(harness.s3Directory, "..", name);
  await writeFile(file, text);
  return file;
}

const replaceSettings = async (settings: object) =>
  vpctl("web-settings", await createFile("settings.json", JSON.stringify(settings)));

async function signIn(user: string, password: string) {
  const body = JSON.stringify({ user, password });
  const response = await fetch(`${harness.url}/api/session`, { method: "POST", body });
  assert.equal(response.status, 200);
  return createApiClient(harness.url, response.headers.getSetCookie()[0]!.split(";")[0]!);
}

test("vpctl and the web app read and change each other's users", async () => {
  const { password } = await vpctlJson("user", "add", "ada", "--quota-gb=2", "--keep-days=7");
  const ada = await signIn("ada", password);
  const me = (await ada.request("GET", "/api/me")).body;
  assert.deepEqual([me.quota_bytes, me.keep_days], [2e9, 7]);

  await ada.request("POST", "/api/session/password", {
    current: password,
    password: "her own one",
  });
  const signedOut = await signIn("ada", "her own one");
  await signedOut.request("DELETE", "/api/session");
  assert.equal((await vpctlJson("user", "set", "ada", "--quota-gb=0")).keep_days, 7);
  const signedIn = await signIn("ada", "her own one");
  assert.equal((await signedIn.request("GET", "/api/me")).body.quota_bytes, null);
  assert.equal(await signedOut.fetchStatus("GET", "/api/me"), 401);

  const { accounts } = harness.createServices();
  await accounts.signInWithOidc("olga", "id 1");
  await vpctl("user", "set", "olga", "--openid", "id 2");
  assert.equal((await accounts.signInWithOidc("renamed", "id 2")).user, "olga");
});

test("a token of vpctl works in the API, and vpctl knows when one of the API ends", async () => {
  const { request } = await createUser("tom");
  const bearer = (token: string) => ({ cookie: "", authorization: `Bearer ${token}` });

  const { token, expires_unix_ms } = await vpctlJson("user", "token", "tom", "--for", "cron");
  assert.equal((await request("GET", "/api/me", undefined, bearer(token))).body.user, "tom");
  const [listed] = (await request("GET", "/api/tokens")).body;
  assert.deepEqual([listed.name, listed.expires_unix_ms], ["cron", expires_unix_ms]);

  const created = (await request("POST", "/api/tokens", { name: "script" })).body;
  await request("POST", "/api/streams", { name: "talk" }, bearer(created.token));
  const readNotice = async () => (await vpctlJson("streams", "--owner=tom", "list"))[0].notice;
  assert.equal(await readNotice(), null);
  await request("DELETE", `/api/tokens/${created.id}`);
  assert.match((await readNotice()).text, /Replace the key/);
});

test("vpctl and the web app list, rekey and delete each other's streams", async () => {
  const { request } = await createUser("sam");
  const streams = (...args: string[]) => vpctlJson("streams", "--owner=sam", ...args);
  const maskSecrets = (stream: object) =>
    Object.values(stream).map((text) => text.replace(/[0-9a-f]{32}/, "SECRET"));

  const first = await streams("create", "会議");
  const second = (await request("POST", "/api/streams", { name: "half \ud83c" })).body;
  const replaced = (await request("POST", `/api/streams/${first.id}/key`)).body;
  assert.deepEqual(maskSecrets(replaced), maskSecrets(first));
  assert.deepEqual(maskSecrets(await streams("replace-key", second.id)), maskSecrets(second));

  const listed = (await request("GET", "/api/streams")).body.streams;
  for (const stream of listed) {
    delete stream.created_unix_ms;
    delete stream.share;
  }
  assert.equal(listed.length, 2);
  assert.deepEqual(await streams("list"), listed);

  await request("DELETE", `/api/streams/${first.id}`);
  await streams("delete", second.name);
  assert.deepEqual(await streams("list"), []);
});

test("the web app uses a recipe of vpctl, and vpctl shows that in the job", async () => {
  const { request, sendPart } = await createUser("rita");
  const yaml = "summary: Mine\noutputs: [{name: small.mp4, kind: transcode, height: 360}]\n";
  await vpctl("recipes", "add", await createFile("own.yaml", yaml));
  assert.partialDeepStrictEqual((await request("GET", "/api/recipes")).body, [
    { name: "own", summary: "Mine" },
  ]);

  const { upload } = (await request("POST", "/api/uploads", { ...UPLOAD, recipe: "own" })).body;
  await sendPart(upload, 1, new Uint8Array(UPLOAD.bytes));
  const { job } = (await request("POST", `/api/uploads/${upload}/complete`)).body;
  assert.equal((await vpctlJson("jobs", "show", job)).recipe, "own");
});

test("a damaged stream or token is reported, hides no other and can be deleted", async () => {
  const { request, fetchStatus } = await createUser("dora");
  const { id } = (await request("POST", "/api/streams", { name: "intact" })).body;
  await damage(keys.notice("dora", id));
  await damage(keys.stream("dora", "aaaaaaaaaaaa"));
  await put(keys.stream("dora", "bbbbbbbbbbbb"), { name: 5 });

  const { stdout, stderr } = await vpctl("streams", "--owner=dora", "list");
  assert.match(stdout, /intact/);
  assert.match(stderr, /dora\/a{12} is damaged.*dora\/b{12} is damaged/s);
  const { streams } = (await request("GET", "/api/streams")).body;
  assert.match(streams[0].notice.text, /dora\/a{12} is damaged/);
  assert.equal(streams[2].name, "intact");

  await vpctl("streams", "--owner=dora", "delete", "aaaaaaaaaaaa");
  await request("DELETE", "/api/streams/bbbbbbbbbbbb");
  assert.equal((await request("GET", "/api/streams")).body.streams.length, 1);

  await vpctl("user", "token", "dora");
  await damage(keys.api_token("dora", sha256("x")));
  assert.equal(
    await fetchStatus("GET", "/api/me", undefined, { authorization: "Bearer dora~x" }),
    401,
  );
  const [intact, damaged] = (await request("GET", "/api/tokens")).body;
  await request("DELETE", `/api/tokens/${damaged.id}`);
  assert.deepEqual((await request("GET", "/api/tokens")).body, [intact]);
});

test("a damaged user has no access, hides no other and can be replaced", async () => {
  await vpctl("user", "add", "zoe", "--keep-days=3");
  const { fetchStatus } = await createUser("dan");
  await damage(keys.user("dan"));

  assert.equal(await fetchStatus("POST", "/api/uploads", UPLOAD), 401);
  await waitForReport(keys.user("dan"));
  assert.equal((await harness.createServices().accounts.listRetentions()).get("zoe"), 3);
  const { stdout, stderr } = await vpctl("user", "list");
  assert.match(stdout, /zoe/);
  assert.match(stderr, /web\/users\/dan.json is damaged/);

  await assert.rejects(vpctl("user", "add", "dan"), /vpctl user remove dan/);
  await vpctl("user", "remove", "dan");
  await vpctl("user", "restore", "dan");
  await signIn("dan", (await vpctlJson("user", "password", "dan")).password);
});

test("damaged links, reservations and sums are logged without content, and ignored", async () => {
  const { fetchStatus } = await createUser("lea");
  const video = await submitVideo(harness, "a.mp4", Date.now(), "lea");
  await video.finish();
  const damagedKeys = [
    keys.share(video.id),
    keys.reservations("lea"),
    keys.cached_sum(keys.owned_by("lea")),
  ];
  await Promise.all(damagedKeys.map(damage));

  assert.equal(await fetchStatus("GET", `/api/jobs/${video.id}`), 200);
  assert.equal(await fetchStatus("POST", "/api/uploads", UPLOAD), 200);
  await Promise.all(damagedKeys.map(waitForReport));
  assert.doesNotMatch(harness.log.join(), /hunter2/);
});

test("the web app uses the settings of vpctl, which refuses unusable ones", async () => {
  const { webhook, oidc } = (await readCases("settings")).base;
  await replaceSettings({ oidc, limits: { quota_gb: 3 } });
  const withoutScheme = { ...webhook, url: "example.org/hook" };
  await assert.rejects(replaceSettings({ webhook: withoutScheme }), { code: 64, stderr: /\.url/ });
  await assert.rejects(replaceSettings({ oidc: { ...oidc, groups: [] } }), /nobody could sign in/);

  await harness.restart();
  const { request } = await createUser("sue");
  assert.equal((await request("GET", "/api/me")).body.quota_bytes, 3e9);
  assert.equal((await request("GET", "/api/session")).body.provider, "your organisation");
});

test("damaged settings never bring back the defaults", async (t) => {
  await replaceSettings({ limits: { quota_gb: 3 } });
  const running = new SharedSettings(harness.store, buckets.cluster);
  await running.read();
  await damage(keys.SETTINGS);
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + 60_000 });
  assert.equal((await running.read()).limits.quota_gb, 3);
  t.mock.timers.reset();

  await harness.restart();
  const { request, fetchStatus } = await createUser("sid");
  assert.match((await request("POST", "/api/uploads", UPLOAD)).body.error, /web\/settings.json/);
  for (const route of ["/api/session", "/api/me", "/api/jobs"]) {
    assert.equal(await fetchStatus("GET", route), 200, route);
  }
  assert.match((await vpctl("web-settings")).stderr, /web\/settings.json is damaged/);
  await replaceSettings({});
});

test("settings follow the shared cases", async () => {
  const { base, changes } = await readCases("settings");
  for (const [path, value, isValid] of changes) {
    const [part, field] = path.split(".");
    const settings = { ...base, [part]: field ? { ...base[part], [field]: value } : value };
    const parsed = parseRecord("WebSettings", "cases", JSON.stringify(settings));
    assert.equal(parsed !== undefined, isValid, `${path} = ${value}`);
  }
});

test("names, ids, keys and URLs follow the shared cases", async () => {
  for (const [name, isValid] of await readCases("user-names")) {
    assert.equal(isValidOwner(name), isValid, name);
  }

  const { names, ids, urls } = await readCases("streams");
  for (const { given, repeats = 1, stored } of names) {
    const { data } = NewStream.safeParse({ name: given.repeat(repeats) });
    assert.equal(data?.name, stored?.repeat(repeats));
  }
  for (const [id, isValid] of ids) assert.equal(isStreamId(id), isValid, id);
  for (const { ingest, path, key, key_sha256, passphrase, rtmp, srt } of urls) {
    assert.deepEqual(formatUrls(ingest, path, key, passphrase), { rtmp, srt });
    assert.equal(sha256(key), key_sha256);
  }
});

test("limits follow the shared cases", async () => {
  const codes: Record<string, string> = { Storage: "over-quota", OpenJobs: "too-many-jobs" };
  const cases = await readCases("quota");
  for (const [index, { user, limits, bytes, jobs, reached }] of cases.entries()) {
    const owner = `case-${index}`;
    await put(keys.user(owner), user);
    await put(keys.SETTINGS, { limits });
    const marker = keys.output_size(owner, "1".repeat(13), "a".repeat(20), bytes);
    await harness.put(buckets.results, marker, "");
    const { quota } = harness.createServices();
    for (let job = 0; job < jobs; job++) await quota.reserve(owner, { key: `${job}`, bytes: 0 });

    const refusal = await quota.reserve(owner, { key: "new", bytes: 1 }).then(
      () => undefined,
      (error) => error,
    );
    assert.equal(refusal?.code ?? refusal, codes[reached], owner);
  }
});
