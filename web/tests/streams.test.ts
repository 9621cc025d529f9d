// The API of live streams. live.test.ts has a real broadcast.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { computeBroadcastJobId, computeUploadJobId } from "../service/storage/ids.ts";
import { keys } from "../service/storage/records.ts";
import { createApiClient, getSharedPath } from "./support/api-client.ts";
import { buildCatalog } from "./support/catalog.ts";
import * as fake from "./support/fake-broadcast.ts";
import { previewFiles } from "./support/fixtures.ts";
import { buckets, startHarness, waitUntil } from "./support/harness.ts";

const harness = await startHarness({}, { limits: { streams: 2 } });
after(() => harness.stop());
const cookie = await harness.createUser("anna");
const anna = createApiClient(harness.url, cookie);
const ben = createApiClient(harness.url, await harness.createUser("ben"));

test("streams need live ingest, have a limit, and only their owner has them", async () => {
  const create = (name: string) => anna.request("POST", "/api/streams", { name });
  assert.deepEqual((await anna.request("GET", "/api/streams")).body, { is_on: false, streams: [] });
  assert.equal((await create("talk")).body.code, "live-off");
  await harness.put(
    buckets.cluster,
    keys.LIVE_INGEST,
    JSON.stringify({ rtmp: "rtmps://h:443", srt: "srt://h:8890" }),
  );
  assert.equal((await create("two\nlines")).status, 400);

  const stills = { name: "stills", summary: "", has_captions: false, version: "1" };
  const catalog = buildCatalog([{ ...stills, live_refusal: "it makes a poster" }]);
  await harness.put(buckets.cluster, keys.RECIPE_CATALOG, JSON.stringify(catalog));
  const createWith = (recipe: string) =>
    anna.request("POST", "/api/streams", { name: "a", recipe });
  assert.match((await createWith("stills")).body.error, /^It makes a poster\.$/);
  assert.equal((await createWith("unknown")).body.code, "recipe-unknown");
  const withRecipe = (await createWith("hls")).body;
  assert.equal((await anna.request("GET", "/api/streams")).body.streams[0].recipe, "hls");
  await anna.request("DELETE", `/api/streams/${withRecipe.id}`);

  const { id, rtmp, srt } = (await create("talk")).body;
  const key = new URL(rtmp).searchParams.get("key")!;
  assert.equal(rtmp, `rtmps://h:443/anna/${id}?key=${key}`);
  assert.ok(key.length === 32 && !srt.includes(key));
  const passphrase = new URL(srt).searchParams.get("passphrase")!;
  assert.match(passphrase, /^[0-9a-f]{32}$/);
  assert.ok(srt.startsWith(`srt://h:8890?streamid=anna/${id}&`));
  const readRecord = async () =>
    (await harness.store.read(buckets.cluster, keys.stream("anna", id)))!;
  assert.equal(
    JSON.parse(await readRecord()).key_sha256,
    createHash("sha256").update(key).digest("hex"),
  );
  const before = await readRecord();
  assert.ok(!before.includes(key));
  assert.equal(JSON.parse(before).srt_passphrase, passphrase);

  await Promise.all(["b", "c", "d"].map(create));
  assert.ok((await anna.request("GET", "/api/streams")).body.streams.length <= 2);
  await create("e");
  assert.equal((await create("f")).body.code, "too-many-streams");

  assert.deepEqual((await ben.request("GET", "/api/streams")).body.streams, []);
  assert.equal((await ben.request("POST", `/api/streams/${id}/key`)).status, 404);
  assert.equal((await ben.request("DELETE", `/api/streams/..%2Fanna%2F${id}`)).status, 404);
  assert.notEqual((await anna.request("POST", `/api/streams/${id}/key`)).body.rtmp, rtmp);
  assert.notEqual(await readRecord(), before);
  assert.ok(!(await readRecord()).includes(passphrase));
  assert.equal((await anna.request("DELETE", `/api/streams/${id}`)).status, 200);
  assert.equal(await readRecord(), undefined);
});

test("recipe and retention change without a new key, and undo no other change", async () => {
  const { id } = (await ben.request("POST", "/api/streams", { name: "door", keep_s: 60 })).body;
  const path = `/api/streams/${id}`;
  const read = async (key: string) =>
    JSON.parse((await harness.store.read(buckets.cluster, key)) ?? "null");
  const before = await read(keys.stream("ben", id));

  assert.equal((await ben.request("PATCH", path, { recipe: "hls" })).body.recipe, "hls");
  assert.deepEqual(await read(keys.stream("ben", id)), { ...before, recipe: "hls" });
  assert.equal(await read(keys.retention("ben", id)), null);
  assert.equal(
    (await ben.request("PATCH", path, { recipe: "stills" })).body.code,
    "recipe-not-live",
  );
  for (const body of [{ keep_s: 0 }, { name: "gate" }, { key_sha256: "0" }]) {
    assert.equal((await ben.request("PATCH", path, body)).status, 400);
  }
  assert.equal((await anna.request("PATCH", path, { keep_s: 1 })).status, 404);
  assert.equal(await read(keys.retention("anna", id)), null);

  for (let keep_rows_s = 100; keep_rows_s < 110; keep_rows_s++) {
    const [{ body }] = await Promise.all([
      ben.request("POST", `${path}/key`),
      ben.request("PATCH", path, { keep_rows_s }),
    ]);
    const srt_passphrase = new URL(body.srt).searchParams.get("passphrase");
    assert.partialDeepStrictEqual(await read(keys.stream("ben", id)), {
      keep_rows_s,
      srt_passphrase,
    });
  }

  const { body } = await ben.request("PATCH", path, { recipe: null, keep_rows_s: null });
  assert.deepEqual([body.recipe, body.keep_s, body.keep_rows_s], [undefined, 60, undefined]);
  await ben.request("DELETE", path);
  assert.deepEqual(await read(keys.retention("ben", id)), { keep_s: 60 });
});

const write = (key: string, value: object) =>
  harness.put(buckets.results, key, JSON.stringify(value));
const TALK = { owner: "anna", stream: "0123456789ab", title: "talk", started_unix_ms: 5 };

/** Writes the first record of a broadcast, and returns its job. `forged` overrides fields. */
async function submitBroadcast(started_unix_ms: number, forged = {}): Promise<string> {
  const broadcast = { ...TALK, started_unix_ms };
  const job = computeBroadcastJobId(broadcast);
  const record = { ...broadcast, job, recipe: "live stream", submitted_unix_ms: 1 };
  await write(keys.submitted(job), { ...record, ...forged });
  return job;
}

test("its input makes a job a broadcast, and not the name of its recipe", async () => {
  for (const recipe of ["live", "live stream"]) {
    const upload = { bucket: buckets.uploads, key: "anna/0/clip", etag: "1", recipe };
    const job = computeUploadJobId(upload.bucket, upload.key, upload.etag, upload);
    await write(keys.submitted(job), { ...upload, job, size: 0, submitted_unix_ms: 1 });
    const { body } = await anna.request("GET", `/api/jobs/${job}`);
    assert.equal(body.is_broadcast, false, recipe);
  }

  const { body } = await anna.request("GET", `/api/jobs/${await submitBroadcast(1)}`);
  assert.deepEqual([body.is_broadcast, body.file, body.bytes], [true, "talk", null]);
});

test("the id of a broadcast is that of pipeline/jobs, and covers its owner", async () => {
  assert.equal(computeBroadcastJobId({ ...TALK, owner: "ada" }), "f7a718d11dde28b60ab0");

  const job = await submitBroadcast(2, { owner: "ben" });
  assert.equal((await ben.request("GET", `/api/jobs/${job}`)).status, 404);
});

test("a broadcast plays and ends without a driver, also through its link", async () => {
  const { id: job, plan, storeSegment } = await fake.submitBroadcast(harness, "talk", "anna");
  await plan();
  await storeSegment(0, { notes: ["A note."] });
  const readStatus = async () => (await anna.request("GET", `/api/jobs/${job}`)).body.live;
  const rows = { names: [fake.ROWS_NAME], lag_s: 2 };
  assert.deepEqual(await readStatus(), {
    is_playable: true,
    has_ended: false,
    notes: ["A note."],
    rows,
  });
  assert.equal((await ben.request("GET", `/api/jobs/${job}/live/live.m3u8`)).status, 404);

  const shared = getSharedPath((await anna.request("POST", `/api/jobs/${job}/share`)).body);
  const get = (name: string, headers = {}) =>
    fetch(`${harness.url}${shared}/live/${name}`, { headers });
  const readBytes = async (name: string, headers = {}) =>
    Buffer.from(await (await get(name, headers)).arrayBuffer());
  for (const [rendition, kind] of [
    ["v0", "video"],
    ["a0", "audio"],
  ]) {
    const playlist = await (await get(`live-${rendition}.m3u8`)).text();
    const [, init, bytes, offset, name] = /URI="(.*)"\n.*\n.*:(\d+)@(\d+)\n(.*)/.exec(playlist)!;
    const range = `bytes=${offset}-${Number(offset) + Number(bytes) - 1}`;
    assert.deepEqual(await readBytes(init!), previewFiles()[`${kind}.mp4`]);
    assert.deepEqual(await readBytes(name!, { range }), previewFiles()[`${kind}-0.m4s`]);
  }
  for (const name of ["live-1.m4s", "v0.1.mp4", "live-v1.m3u8", "..%2Ftasks.json"]) {
    assert.equal((await (await get(name)).json()).code, "live-unknown", name);
  }

  await storeSegment(1, { duration_s: 0 });
  await waitUntil("it has ended", async () => (await readStatus()).has_ended);
  const expected = { job, is_playable: true, has_ended: true };
  assert.deepEqual((await (await fetch(harness.url + shared)).json()).live, expected);
  assert.match(await (await get("live-v0.m3u8")).text(), /live-0.m4s\n#EXT-X-ENDLIST\n$/);
  await anna.request("DELETE", `/api/jobs/${job}/share`);
  await waitUntil("the link has ended", async () => !(await get("live.m3u8")).ok);
});

test("a broadcast without video has an archive of rows, and nothing to play", async () => {
  const { id: job, plan, storeSegment } = await fake.submitBroadcast(harness, "sensor", "anna");
  await plan({ renditions: 0, hides_original: true });
  await storeSegment(0);
  const video = { part: 0, segment: 0, time_s: 0, unix_ms: 0, bytes: [] };
  const archive = { video, rows: { ...video, part: 1, unix_ms: 7 } };
  const live = { first: 0, segments: [{ video_s: 2 }], dropped_renditions: 0, notes: [] };
  await write(keys.result(job), { job, state: "processing", generation: 1, archive, live });

  const { body } = await anna.request("GET", `/api/jobs/${job}`);
  assert.deepEqual(body.archive, { end_unix_ms: 7, rows: [fake.ROWS_NAME] });
  assert.equal(body.live.is_playable, false);
  assert.equal((await anna.request("GET", `/api/jobs/${job}/live/live-0.m4s`)).status, 404);
});
