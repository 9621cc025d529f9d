// The API of live streams. live.test.ts has a real broadcast.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { broadcastJobId, jobId } from "../service/ids.ts";
import { keys } from "../service/records.ts";
import type { Live } from "../service/records.ts";
import { client } from "./support/api-client.ts";
import { buckets, stand, until } from "./support/harness.ts";

const on = await stand({}, { limits: { streams: 2 } });
after(() => on.stop());
const cookie = await on.user("anna");
const [anna, ben] = [client(on.url, cookie), client(on.url, await on.user("ben"))];

test("streams need an entrance, have a limit, and only their owner has them", async () => {
  const create = (name: string) => anna.ask("POST", "/api/streams", { name });
  assert.deepEqual((await anna.ask("GET", "/api/streams")).body, { is_on: false, streams: [] });
  assert.equal((await create("talk")).body.code, "live-off");
  await on.put(buckets.cluster, keys.LIVE_INGEST, JSON.stringify({ rtmp: "h:1935", srt: "h:8890" }));
  assert.equal((await create("two\nlines")).status, 400);

  const { id, rtmp, srt } = (await create("talk")).body;
  const key = new URL(rtmp).searchParams.get("key")!;
  assert.equal(rtmp, `rtmp://h:1935/anna/${id}?key=${key}`);
  assert.ok(key.length === 32 && srt.includes(`publish:anna/${id}:anna:${key}`));
  const stored = async () => (await on.store.read(buckets.cluster, keys.stream("anna", id)))!;
  assert.equal(
    JSON.parse(await stored()).key_sha256,
    createHash("sha256").update(key).digest("hex"),
  );
  const before = await stored();
  assert.ok(!before.includes(key));

  await Promise.all(["b", "c", "d"].map(create));
  assert.ok((await anna.ask("GET", "/api/streams")).body.streams.length <= 2);
  await create("e");
  assert.equal((await create("f")).body.code, "too-many-streams");

  assert.deepEqual((await ben.ask("GET", "/api/streams")).body.streams, []);
  assert.equal((await ben.ask("POST", `/api/streams/${id}/key`)).status, 404);
  assert.equal((await ben.ask("DELETE", `/api/streams/..%2Fanna%2F${id}`)).status, 404);
  assert.notEqual((await anna.ask("POST", `/api/streams/${id}/key`)).body.rtmp, rtmp);
  assert.notEqual(await stored(), before);
  assert.equal((await anna.ask("DELETE", `/api/streams/${id}`)).status, 200);
  assert.equal(await stored(), undefined);
});

const write = (key: string, value: object) => on.put(buckets.results, key, JSON.stringify(value));
const TALK = { owner: "anna", stream: "0123456789ab", title: "talk", started_unix_ms: 5 };

/** Writes the first record of a broadcast, and returns its job. `forged` overrides fields. */
async function submitBroadcast(started_unix_ms: number, forged = {}): Promise<string> {
  const broadcast = { ...TALK, started_unix_ms };
  const job = broadcastJobId(broadcast);
  const record = { ...broadcast, job, recipe: "live stream", submitted_unix_ms: 1 };
  await write(keys.submitted(job), { ...record, ...forged });
  return job;
}

test("its input makes a job a broadcast, and not the name of its recipe", async () => {
  for (const recipe of ["live", "live stream"]) {
    const upload = { bucket: buckets.uploads, key: "anna/0/clip", etag: "1", recipe };
    const job = jobId(upload.bucket, upload.key, upload.etag, upload);
    await write(keys.submitted(job), { ...upload, job, size: 0, submitted_unix_ms: 1 });
    const { body } = await anna.ask("GET", `/api/jobs/${job}`);
    assert.equal(body.is_broadcast, false, recipe);
  }

  const { body } = await anna.ask("GET", `/api/jobs/${await submitBroadcast(1)}`);
  assert.deepEqual([body.is_broadcast, body.file, body.bytes], [true, "talk", null]);
});

test("the id of a broadcast is that of pipeline/jobs, and covers its owner", async () => {
  assert.equal(broadcastJobId({ ...TALK, owner: "ada" }), "f7a718d11dde28b60ab0");

  const job = await submitBroadcast(2, { owner: "ben" });
  assert.equal((await ben.ask("GET", `/api/jobs/${job}`)).status, 404);
});

test("the playlists of a broadcast have the segments and sizes that the driver lists", async () => {
  const job = await submitBroadcast(3);
  await write(keys.plan(job), { outputs: [] });
  const variant = (number: number) => `#EXT-X-STREAM-INF:BANDWIDTH=1\nlive-v${number}.m3u8\n`;
  await on.put(
    buckets.results,
    keys.artifact(job, "live.m3u8"),
    `#EXTM3U\n${variant(0)}${variant(1)}`,
  );
  const segments = [2, 0].map((video_s) => ({ video_s, audio_s: 0.5 }));
  const live: Live = { first: 7, segments, dropped_renditions: 1, notes: ["A note."] };
  await write(keys.result(job), { job, state: "processing", generation: 1, live });

  const get = (path: string, headers = {}) => fetch(on.url + path, { headers, redirect: "manual" });
  const own = (name: string) => get(`/api/jobs/${job}/live/${name}`, { cookie });
  assert.equal(await (await own("live.m3u8")).text(), `#EXTM3U\n${variant(1)}`);
  assert.equal((await own("live-v0.m3u8")).status, 404);
  assert.match(
    await (await own("live-v1.m3u8")).text(),
    /SEQUENCE:7\n.*"v1.mp4"\n#EXTINF:2.0+,\nlive-v1-7.m4s\n#EXT-X-ENDLIST\n$/,
  );
  assert.match(await (await own("live-a0.m3u8")).text(), /#EXTINF:0.50+,\nlive-a0-8.m4s\n/);
  assert.equal((await own("live-v1-7.m4s")).status, 303);
  assert.equal((await own("..%2Ftasks.json")).status, 404);
  assert.equal((await ben.ask("GET", `/api/jobs/${job}/live/live.m3u8`)).status, 404);

  const { share } = (await anna.ask("POST", `/api/jobs/${job}/share`, { days: 1 })).body;
  const shared = share.path.replace("/watch/", "/api/shared/");
  const shown = { is_playable: true, has_ended: true, notes: ["A note."] };
  assert.deepEqual((await (await get(shared)).json()).live, shown);
  assert.equal((await get(`${shared}/live/live-v1.m3u8`)).status, 200);
  await anna.ask("DELETE", `/api/jobs/${job}/share`);
  await until("the link has ended", async () => !(await get(`${shared}/live/live.m3u8`)).ok);
});
