// The requests to S3 do not grow with the finished jobs, and are few while nothing happens.

import assert from "node:assert/strict";
import { linkSync, writeFileSync } from "node:fs";
import { createServer, request as httpRequest } from "node:http";
import path from "node:path";
import { after, test } from "node:test";
import { PAGE_SIZE } from "../service/jobs/job-index.ts";
import { listMarkerKeys } from "../service/storage/markers.ts";
import { keys } from "../service/storage/records.ts";
import type { JobPage } from "../service/model/schema.ts";
import { createApiClient, getSharedPath } from "./support/api-client.ts";
import { formatRows, ROWS_NAME, submitBroadcast } from "./support/fake-broadcast.ts";
import { submitVideo } from "./support/fake-pipeline.ts";
import {
  buckets,
  FAKE_CLOCK,
  findFreePort,
  followEvents,
  startHarness,
  waitUntil,
} from "./support/harness.ts";

const HISTORY_JOBS = 100_000;
const DAY_MS = 24 * 3600 * 1000;

const webhook = { url: "http://127.0.0.1:9/", secret: `whsec_${"A".repeat(32)}` };
const harness = await startHarness({}, { webhook });
let requests: string[] = [];
const countingProxy = createServer((incoming, outgoing) => {
  const { method, headers, url } = incoming;
  requests.push(`${method} ${decodeURIComponent(url ?? "")}`);
  const forwarded = httpRequest(harness.s3Url + url, { method, headers }, (response) => {
    response.pipe(outgoing.writeHead(response.statusCode ?? 500, response.headers));
  });
  incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
});
// Closing an idle connection could make the service repeat a request.
countingProxy.keepAliveTimeout = 0;
const port = await findFreePort();
await new Promise<void>((resolve) => countingProxy.listen(port, "127.0.0.1", resolve));
// With a real clock, caches would expire during a count on a slow machine.
const proxyVariables = { ...FAKE_CLOCK, AWS_ENDPOINT_URL_S3: `http://127.0.0.1:${port}` };
after(async () => {
  await harness.stop();
  countingProxy.close();
});

const cookie = await harness.createUser("anna", 2e9);
const { request, sendPart } = createApiClient(harness.url, cookie);
for (const name of ["anna", "shared", "bert", "carl"]) {
  const key = `web/users/${name}.json`;
  await harness.store.update<object>(buckets.cluster, key, (old) => ({ ...old, keep_days: 365 }));
}
/** The ids are sorted newest first, and each pair of jobs has the same submission time. */
const ids: string[] = [];
const newest = Date.now() - 2 * DAY_MS;
for (let index = 0; index < PAGE_SIZE + 4; index += 2) {
  const pair = ["anna", "shared"].map((owner) =>
    submitVideo(harness, "a.mp4", newest - index, owner),
  );
  const clips = await Promise.all(pair);
  for (const clip of clips) await clip.fail("It is not a video.");
  ids.push(...clips.map(({ id }) => id).sort());
}

async function assertMaxRequests(limit: number, work: () => Promise<unknown>): Promise<void> {
  requests = [];
  await work();
  assert.ok(
    requests.length <= limit,
    `${requests.length} requests: ${requests.slice(0, 40).join("\n")}`,
  );
  assert.ok(!requests.some((line) => /prefix=(jobs\/)?(&|$)/.test(line)), "all jobs were listed");
}

const listJobs = async (query = ""): Promise<JobPage> =>
  (await request("GET", `/api/jobs${query}`)).body;

test("pages have each job once, and the events also have an old job that is open", async () => {
  const open = await submitVideo(harness, "open.mp4", newest - 1000, "anna");
  const first = await listJobs();
  assert.deepEqual(
    first.jobs.map(({ job }) => job),
    ids.slice(0, PAGE_SIZE),
  );

  const second = await listJobs(`?after=${first.next}`);
  assert.deepEqual(
    second.jobs.map(({ job }) => job),
    [...ids.slice(PAGE_SIZE), open.id],
  );
  assert.equal(second.next, null);

  const events = await followEvents(harness.url, cookie);
  await waitUntil("the state", () => events.jobs.has(open.id));
  await open.fail("It is not a video.");
  await waitUntil("its end", () => events.jobs.get(open.id)?.state === "failed");
  events.stop();
});

test("an idle service makes at most 5 requests a minute, even after a browser left", async (t) => {
  await harness.restart(proxyVariables);
  const events = await followEvents(harness.url, cookie);
  await waitUntil("the state", () => events.jobs.size);
  events.stop();
  await waitUntil("the service has noticed that the stream is closed", async () => {
    requests = [];
    await harness.advanceClock(1000);
    return !requests.some((line) => line.includes("status.json"));
  });
  await harness.advanceClock(60_000);
  await assertMaxRequests(5 * 10, () => harness.advanceClock(10 * 60_000));
  t.diagnostic(`${requests.length} requests in 10 minutes`);
  for (const prefix of ["newest/", "web/users/"]) {
    assert.ok(
      requests.some((line) => line.includes(`prefix=${prefix}`)),
      `${prefix} is not read`,
    );
  }
});

test("the job of a batch is hidden, and is read only once", async () => {
  const job = "b".repeat(20);
  const record = { job, batch: "0123abcd", recipe: "web", submitted_unix_ms: newest };
  await harness.store.put(buckets.results, keys.submitted(job), JSON.stringify(record));
  await harness.store.put(buckets.results, keys.open(job), "");

  for (const isFirstPage of [true, false]) {
    requests = [];
    await harness.advanceClock(20_000);
    const events = await followEvents(harness.url, cookie);
    await waitUntil("the state", () => events.jobs.size);
    events.stop();
    assert.ok(!events.jobs.has(job));
    const wasRead = requests.some((line) => line.includes(job));
    assert.equal(wasRead, isFirstPage);
  }
  assert.equal((await request("GET", `/api/jobs/${job}`)).status, 404);
  await harness.store.delete(buckets.results, [keys.open(job), keys.submitted(job)]);
});

/** Adds old jobs of 10 kB. It only hard-links their markers, because S3 would need minutes. */
function addHistory(from: number, to: number): void {
  let empty = "";
  for (let index = from; index < to; index++) {
    // A file system limits the links to one file.
    if (index % 1000 === 0) {
      empty = path.join(harness.s3Directory, `empty-${index}`);
      writeFileSync(empty, "");
    }
    const upload = { bucket: "", key: "anna/a.mp4", etag: "", recipe: "web", size: 10_000 };
    const job = {
      job: index.toString(16).padStart(20, "0"),
      submitted_unix_ms: newest - 2000 - index,
    };
    for (const marker of listMarkerKeys({ ...upload, ...job }).slice(1)) {
      linkSync(empty, path.join(harness.s3Directory, buckets.results, marker));
    }
  }
}

const begin = (bytes: number) =>
  request("POST", "/api/uploads", { name: "a.mp4", bytes, multipart: true });
const readUsedBytes = async (): Promise<number> =>
  (await request("GET", "/api/me")).body.used_bytes;

test("the sum of old uploads counts each once, and deleted ones refuse nothing", async () => {
  await harness.restart(proxyVariables);
  const before = await readUsedBytes();
  addHistory(0, 3000);
  assert.deepEqual([await readUsedBytes(), await readUsedBytes()], [before + 30e6, before + 30e6]);
  // `vpctl jobs delete` also deletes markers without updating the cached sum.
  const old = (await harness.store.list(buckets.results, "owners/anna/")).slice(-100);
  await harness.store.delete(
    buckets.results,
    old.map(({ key }) => key),
  );
  const freeBytes = 2e9 - before - 29e6;
  assert.deepEqual(
    [(await begin(freeBytes + 1)).status, (await begin(freeBytes)).status],
    [413, 200],
  );
  await request("DELETE", "/api/uploads");
});

test("with 100,000 finished jobs, a start, the list and an upload stay cheap", async () => {
  // The quota has its sum from the test before. To count again costs a request per 1,000 jobs.
  addHistory(3000, HISTORY_JOBS);
  await assertMaxRequests(26, async () => {
    await harness.restart(proxyVariables);
    const has = (text: string) => requests.some((line) => line.includes(text));
    await waitUntil(
      "webhooks and retention",
      () => has("outbox.json?x-id=Put") && has("owners/shared"),
    );
  });
  await assertMaxRequests(5 * PAGE_SIZE, async () => {
    for (const page of await Promise.all([listJobs(), listJobs(), listJobs()])) {
      assert.equal(page.jobs.length, PAGE_SIZE);
    }
  });
  await assertMaxRequests(35, async () => {
    const { upload } = (await begin(5)).body;
    assert.equal(await sendPart(upload, 1, new Uint8Array(5)), 200);
    assert.equal((await request("POST", `/api/uploads/${upload}/complete`)).status, 200);
  });
});

test("the players of a preview share their reads", async () => {
  const clip = await submitVideo(harness, "early.mp4", Date.now(), "anna");
  await clip.plan();
  await clip.transcode(2);
  const playlist = () => request("GET", `/api/jobs/${clip.id}/preview/video.m3u8`);
  assert.equal((await playlist()).status, 200);
  // The cached job expires, so one of the players must read it again.
  await harness.advanceClock(1000);
  await assertMaxRequests(12, () => Promise.all(Array.from({ length: 30 }, playlist)));
});

test("the viewers of a link share their reads", async () => {
  const clip = await submitVideo(harness, "popular.mp4", Date.now(), "anna");
  await clip.finish();
  const link = getSharedPath((await request("POST", `/api/jobs/${clip.id}/share`)).body);
  await harness.advanceClock(3000);
  const view = async () =>
    assert.equal((await request("GET", `${link}/files/360p.mp4`)).status, 303);
  await assertMaxRequests(3, () => Promise.all(Array.from({ length: 100 }, view)));
});

test("the viewers of a stream list nothing, and share their reads", async (t) => {
  await harness.put(buckets.cluster, keys.LIVE_INGEST, '{"rtmp": "rtmp://h", "srt": "srt://h"}');
  const { id } = (await request("POST", "/api/streams", { name: "door" })).body;
  const stream = `/api/streams/${id}`;
  const link = getSharedPath(
    (await request("POST", `${stream}/share`, { includes_archive: true })).body,
  );
  // The webhook's outbox would list the open jobs.
  await harness.put(buckets.cluster, keys.SETTINGS, "{}");
  await harness.restart(proxyVariables);
  // The newest of its segments has just ended.
  const startUnixMs = (await listJobs()).now_unix_ms - 6000;
  const broadcast = await submitBroadcast(harness, "door", "anna", startUnixMs, id);
  await broadcast.plan();
  await broadcast.pack(2, formatRows([{ time_s: 0 }]));
  await broadcast.storeSegment(2);
  await broadcast.addRows(2, formatRows([{ time_s: 4 }]));
  await broadcast.report(0, 0, 3);
  const jobLink = getSharedPath((await request("POST", `/api/jobs/${broadcast.id}/share`)).body);

  const view = (paths: string[]) =>
    Promise.all(
      paths.flatMap((path) =>
        Array.from({ length: 10 }, async () =>
          assert.equal((await request("GET", path)).status, 200, path),
        ),
      ),
    );
  const live = [link, `${link}/live/live-v0.m3u8`, `${link}/live/live-a0.m3u8`];
  const isViewers = (line: string) => line.includes(broadcast.id) || line.includes(id);
  const findListings = () => requests.filter((line) => isViewers(line) && line.includes("prefix="));
  requests = [];
  await view(live);
  assert.deepEqual(findListings(), []);

  // The first request for the past lists the broadcasts, and a later one only if another has begun.
  await view([`${stream}/rows/${ROWS_NAME}`]);
  requests = [];
  for (let number = 3; number < 13; number++) {
    for (let step = 0; step < 8; step++) {
      if (step === 7) await broadcast.storeSegment(number);
      await harness.advanceClock(250);
      await view(live.slice(step ? 1 : 0, 2));
    }
    const playlist = await (await fetch(harness.url + live[1])).text();
    assert.ok(playlist.endsWith(`live-${number}.m4s\n`), "it is listed within 250 ms");
  }
  const playing = requests.filter(isViewers).length;
  t.diagnostic(`${playing} requests in 20 s`);
  assert.ok(playing <= 100, `${playing} requests`);

  await harness.advanceClock(6000);
  await view([
    jobLink,
    `${jobLink}/live/live.m3u8`,
    `${link}/archive/${startUnixMs}/${startUnixMs + 9000}/archive.m3u8`,
    `${stream}/rows/${ROWS_NAME}?since_unix_ms=${startUnixMs + 5000}`,
    `/api/jobs/${broadcast.id}/rows/${ROWS_NAME}?after=latest`,
    `/api/jobs/${broadcast.id}/live/live-v0.m3u8`,
  ]);
  assert.deepEqual(findListings(), []);
});
