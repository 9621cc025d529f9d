// The API for a stream's archive: its rows, its playlists and its exports.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { keys, LIVE_RECIPE } from "../service/storage/records.ts";
import type { RowsPage } from "../service/model/schema.ts";
import { createApiClient } from "./support/api-client.ts";
import { buildCatalog } from "./support/catalog.ts";
import { formatRows, ROWS_NAME, STREAM, submitBroadcast } from "./support/fake-broadcast.ts";
import { closeJob } from "./support/fake-pipeline.ts";
import { buckets, startHarness, waitUntil } from "./support/harness.ts";

const harness = await startHarness({}, { limits: { quota_gb: 3 } });
after(() => harness.stop());

const START_UNIX_MS = Date.now() - 3600_000;
const toUnixMs = (timeS: number) => START_UNIX_MS + 1000 * timeS;
const writeRows = (startS: number, times: number[]) =>
  formatRows(times.map((time_s) => ({ time_s, unix_ms: toUnixMs(startS + time_s) })));

/** Its first broadcast has lasted 8 s in two parts. Its second has begun at 100 s, and runs. */
async function createCamera(owner: string) {
  const cookie = await harness.createUser(owner);
  const first = await submitBroadcast(harness, "door", owner, toUnixMs(0));
  await first.plan();
  await first.pack(2, writeRows(0, [0, 3]));
  await first.pack(2, writeRows(0, [4, 7]));
  await first.close();

  const second = await submitBroadcast(harness, "door", owner, toUnixMs(100));
  await second.plan();
  await second.storeVideo(0);
  await second.pack(2, writeRows(100, [1]));
  await second.addRows(2, writeRows(100, [5]));
  await second.report(0, 0);

  const api = createApiClient(harness.url, cookie);
  const path = `/api/streams/${STREAM}`;
  const get = (rest: string) => fetch(`${harness.url}${path}/${rest}`, { headers: { cookie } });
  const requestRows = (query: string) => api.request("GET", `${path}/rows/${ROWS_NAME}?${query}`);
  /** Follows until a page brings nothing new, and returns the rows' times since the start. */
  const follow = async (query: string) => {
    const pages: RowsPage[] = [(await requestRows(query)).body];
    while (pages.at(-1)!.next !== pages.at(-2)?.next) {
      pages.push((await requestRows(`after=${pages.at(-1)!.next}`)).body);
    }
    const rows = pages.flatMap((page) => page.rows);
    const timesS = rows.map((row) => (Number(row.unix_ms) - START_UNIX_MS) / 1000);
    return { timesS, cursors: pages.map((page) => page.next) };
  };
  return { first, second, api, path, get, requestRows, follow };
}

test("one cursor leads through parts, broadcasts and the newest segments", async () => {
  const { second, follow } = await createCamera("anna");
  const { timesS, cursors } = await follow("");
  assert.deepEqual(timesS, [0, 3, 4, 7, 101, 105]);
  assert.deepEqual((await follow(`since_unix_ms=${toUnixMs(2)}`)).timesS, [3, 4, 7, 101, 105]);
  assert.deepEqual((await follow(`since_unix_ms=${toUnixMs(50)}`)).timesS, [101, 105]);
  assert.deepEqual((await follow(`since_unix_ms=${toUnixMs(102)}`)).timesS, [105]);

  // The follower's segment is archived and deleted before it returns.
  await second.pack(2, writeRows(100, [5, 6]));
  await second.report(0, 0);
  await harness.store.delete(buckets.results, [keys.live_rows(second.id, ROWS_NAME, "2")]);
  const resumed = await waitUntil("the part is read", async () => {
    const { timesS } = await follow(`after=${cursors.at(-1)}`);
    return timesS.length > 0 && timesS;
  });
  assert.deepEqual(resumed, [106]);
});

test("rows can end before a time, and their cursor continues there", async () => {
  const { follow, requestRows } = await createCamera("dana");
  const until = `until_unix_ms=${toUnixMs(7)}`;
  const pages: RowsPage[] = [(await requestRows(`since_unix_ms=${toUnixMs(2)}&${until}`)).body];
  while (!pages.at(-1)!.is_complete && pages.length < 10) {
    pages.push((await requestRows(`after=${pages.at(-1)!.next}&${until}`)).body);
  }

  const times = pages.flatMap((page) => page.rows.map((row) => row.unix_ms));
  assert.deepEqual(times, [toUnixMs(3), toUnixMs(4)]);
  assert.deepEqual((await follow(`after=${pages.at(-1)!.next}`)).timesS, [7, 101, 105]);
});

test("expired rows are skipped at the start, but are an error for a cursor", async () => {
  const { first, follow, requestRows } = await createCamera("ben");
  await harness.store.delete(buckets.results, [keys.archive_part(first.id, "rows", "000000000")]);
  assert.deepEqual((await follow("")).timesS, [4, 7, 101, 105]);
  for (const job of [first.id, "f".repeat(20)]) {
    assert.equal((await requestRows(`after=${job}-0`)).body.code, "rows-expired");
  }
  assert.equal((await requestRows("since_unix_ms=soon")).status, 400);
});

test("the live address has the newest broadcast, and each one ends", async () => {
  const { first, second, get } = await createCamera("cleo");
  const read = async (name: string) => (await get(`live/${name}`)).text();
  const name = (await read("live.m3u8")).trimEnd().split("\n").at(-1)!;
  assert.equal(name, `${second.id}.live-v0.m3u8`);
  const playlist = await read(name);
  assert.equal(await read("live-v0.m3u8"), playlist);
  assert.ok(playlist.endsWith(`\n${second.id}.live-23.m4s\n`), playlist);
  assert.equal((await get(`live/${first.id}.live-0.m4s`)).status, 404, "it has ended long ago");

  await second.close();
  const third = await submitBroadcast(harness, "door", "cleo");
  await third.plan();
  await third.storeSegment(0);
  await waitUntil("the next plays", async () => (await read("live.m3u8")).includes(third.id));
  const ended = `${playlist}#EXT-X-ENDLIST\n`;
  await waitUntil("the previous has ended", async () => (await read(name)) === ended);

  const old = { job: third.id, state: "done", generation: 1, closed_unix_ms: toUnixMs(0) };
  await harness.put(buckets.results, keys.closed(third.id), JSON.stringify(old));
  await waitUntil("nothing is live", async () => (await get("live/live-0.m4s")).status === 404);
});

test("an empty interval names its cause, and parts need no driver", async () => {
  const { first, second, api, path } = await createCamera("carl");
  const request = (fromS: number, toS: number) =>
    api.request("GET", `${path}/archive/${toUnixMs(fromS)}/${toUnixMs(toS)}/archive.m3u8`);
  const explain = async (fromS: number, toS: number) => (await request(fromS, toS)).body.error;
  await harness.store.delete(buckets.results, [keys.archive_part(first.id, "video", "000000000")]);
  await second.pack(2, "", { isRecorded: false });
  await second.pack(2, "");
  await second.pack(3, "", { lost: 2 });

  assert.match(await explain(1, 3), /has expired, or was deleted to make room/);
  assert.match(await explain(20, 90), /Nothing was sent then/);
  assert.match(await explain(105, 107), /the quota was full/);
  assert.equal((await request(109, 111)).status, 200);
  assert.match(await explain(112.5, 115), /is damaged, or its transform/);
  assert.match(await explain(120, 130), /not archived yet, which/);
  assert.match(await explain(200, 210), /The publisher sent no video/);

  for (const [fields, cause] of [
    [{ hides_original: true }, /the transform is behind/],
    [{ renditions: 0 }, /keeps no video/],
  ] as const) {
    await second.plan(fields);
    await api.request("GET", `/api/jobs/${second.id}`);
    assert.match(await explain(200, 210), cause);
  }
});

test("a playlist has an interval across broadcasts, and only for the stream's owner", async () => {
  const { first, path, get } = await createCamera("dora");
  const directory = `archive/${toUnixMs(2.5)}/${toUnixMs(101)}`;
  const playlist = await (await get(`${directory}/video.m3u8`)).text();
  const lines = playlist.match(/START:.*?,|DISCONTINUITY|EXTINF/g);
  const segments = ["EXTINF", "EXTINF", "EXTINF", "DISCONTINUITY", "EXTINF"];
  assert.deepEqual(lines, ["START:TIME-OFFSET=0.500,", ...segments]);

  const track = `${first.id}.2.m4s`;
  assert.ok(playlist.includes(track) && (await get(`${directory}/${track}`)).ok);
  for (const name of [track.replace("m4s", "json"), track.replace(first.id, "f".repeat(20))]) {
    assert.equal((await get(`${directory}/${name}`)).status, 404, name);
  }
  assert.equal((await get(`archive/${toUnixMs(20)}/${toUnixMs(90)}/archive.m3u8`)).status, 404);
  assert.equal((await get(`archive/0/${toUnixMs(90)}/archive.m3u8`)).status, 400);

  const stranger = createApiClient(harness.url, await harness.createUser("eve"));
  for (const rest of [`${directory}/${track}`, "live/live.m3u8", `rows/${ROWS_NAME}`]) {
    assert.equal((await stranger.request("GET", `${path}/${rest}`)).body.code, "stream-unknown");
  }
});

test("an export is an ordinary job within the quota, and a deletion takes an archive", async () => {
  const { first, api, path, follow } = await createCamera("finn");
  const interval = { from_unix_ms: toUnixMs(1), to_unix_ms: toUnixMs(6) };
  const { job } = (await api.request("POST", `${path}/exports`, interval)).body;
  const { body } = await api.request("GET", `/api/jobs/${job}`);
  assert.deepEqual([body.state, body.is_broadcast, body.stream], ["uploaded", false, STREAM]);
  const readReference = async (job: string) =>
    JSON.parse((await harness.store.read(buckets.results, keys.reference(job))) ?? "null");
  assert.partialDeepStrictEqual(await readReference(job), {
    job,
    export: interval,
    recipe: LIVE_RECIPE,
  });
  const marker = keys.export("finn", STREAM, String(interval.from_unix_ms), job);
  assert.ok(await harness.store.head(buckets.results, marker));

  await closeJob(harness, job, "failed");
  await api.request("DELETE", `/api/jobs/${job}`);
  assert.equal(await readReference(job), null);
  assert.equal(await harness.store.head(buckets.results, marker), undefined);

  const exportWith = (recipe: string) =>
    api.request("POST", `${path}/exports`, { ...interval, recipe });
  assert.equal((await exportWith("unknown")).body.code, "recipe-unknown");
  const encoded = (await exportWith("hls")).body.job;
  await closeJob(harness, encoded, "failed");
  const retried = (await api.request("POST", `/api/jobs/${encoded}/retry`)).body.job;
  const { version } = buildCatalog().shipped.find(({ name }) => name === "hls")!;
  const expected = { export: interval, recipe: "hls", recipe_version: version };
  assert.partialDeepStrictEqual(await readReference(retried), expected);

  await harness.put(buckets.cluster, keys.archive_usage("finn"), JSON.stringify({ bytes: 2e9 }));
  assert.equal((await api.request("POST", `${path}/exports`, interval)).body.code, "over-quota");

  await api.request("DELETE", `/api/jobs/${first.id}`);
  assert.deepEqual(await harness.store.list(buckets.results, keys.archive(first.id)), []);
  assert.deepEqual((await follow("")).timesS, [101, 105]);
  assert.equal(
    (await harness.store.list(buckets.results, keys.broadcasts("finn", STREAM))).length,
    1,
  );
});

test("a retry resumes a broadcast that is held", async () => {
  const { second, api } = await createCamera("gus");
  const held = { job: second.id, state: "processing", generation: 1, reason_code: "held" };
  await harness.put(buckets.results, keys.result(second.id), JSON.stringify(held));
  assert.equal((await api.request("POST", `/api/jobs/${second.id}/retry`)).body.job, second.id);
  assert.ok(await harness.store.head(buckets.results, keys.retry(second.id)));
});
