// The requests to S3 do not grow with the finished jobs, and are few while nothing happens.

import assert from "node:assert/strict";
import { linkSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import path from "node:path";
import { after, test } from "node:test";
import { client } from "./support/api-client.ts";
import { video } from "./support/fake-pipeline.ts";
import { buckets, FAKE_CLOCK, follow, freePort, stand, until } from "./support/harness.ts";
import { PAGE } from "../service/job-index.ts";
import { markersOf } from "../service/markers.ts";
import type { Snapshot } from "../service/schema.ts";

const HISTORY = 100_000;
const DAY_MS = 24 * 3600 * 1000;

const webhook = { url: "http://127.0.0.1:9/", secret: `whsec_${"A".repeat(32)}` };
const on = await stand({}, { webhook });
let requests: string[] = [];
const counter = createServer((asked, answer) => {
  const { method, headers, url } = asked;
  requests.push(`${method} ${decodeURIComponent(url ?? "")}`);
  const passed = request(on.s3Url + url, { method, headers }, (got) => {
    got.pipe(answer.writeHead(got.statusCode ?? 500, got.headers));
  });
  asked.pipe(passed.on("error", () => answer.destroy()));
});
// To close an idle connection could make the service repeat a request.
counter.keepAliveTimeout = 0;
const port = await freePort();
await new Promise<void>((done) => counter.listen(port, "127.0.0.1", done));
// With a real clock, caches would expire during a count on a slow machine.
const counted = { ...FAKE_CLOCK, AWS_ENDPOINT_URL_S3: `http://127.0.0.1:${port}` };
after(async () => {
  await on.stop();
  counter.close();
});

const cookie = await on.user("anna", 2e9);
const { ask, send } = client(on.url, cookie);
for (const name of ["anna", "shared", "bert", "carl"]) {
  const key = `web/users/${name}.json`;
  await on.store.update<object>(buckets.cluster, key, (old) => ({ ...old, keep_days: 365 }));
}
/** Newest first. Two in a row have the same time. */
const ids: string[] = [];
const newest = Date.now() - 2 * DAY_MS;
for (let at = 0; at < PAGE + 4; at += 2) {
  const pair = ["anna", "shared"].map((owner) => video(on, "a.mp4", newest - at, owner));
  const clips = await Promise.all(pair);
  for (const clip of clips) await clip.fail("It is not a video.");
  ids.push(...clips.map(({ id }) => id).sort());
}

async function atMost(limit: number, work: () => Promise<unknown>): Promise<void> {
  requests = [];
  await work();
  assert.ok(
    requests.length <= limit,
    `${requests.length} requests: ${requests.slice(0, 40).join("\n")}`,
  );
  assert.ok(!requests.some((one) => /prefix=(jobs\/)?(&|$)/.test(one)), "all jobs were listed");
}

const jobs = async (query = ""): Promise<Snapshot> => (await ask("GET", `/api/jobs${query}`)).body;

test("pages have each job once, and the first one has an old job that is open", async () => {
  const open = await video(on, "open.mp4", newest - 1000, "anna");
  const first = await jobs();
  assert.deepEqual(
    first.jobs.map(({ job }) => job),
    [...ids.slice(0, PAGE), open.id],
  );
  const second = await jobs(`?after=${first.next}`);
  assert.deepEqual(
    second.jobs.map(({ job }) => job),
    [...ids.slice(PAGE), open.id],
  );
  assert.equal(second.next, null);
  const page = await follow(on.url, cookie);
  await until("the state", () => page.jobs.has(open.id));
  await open.fail("It is not a video.");
  await until("its end", () => page.jobs.get(open.id)?.state === "failed");
  page.stop();
});

test("an idle service makes at most 5 requests a minute, also after a page was open", async (t) => {
  await on.restart(counted);
  const page = await follow(on.url, cookie);
  await until("the state", () => page.jobs.size);
  page.stop();
  await until("the service has noticed that the page is closed", async () => {
    requests = [];
    await on.advanceClock(1000);
    return !requests.some((one) => one.includes("status.json"));
  });
  await on.advanceClock(60_000);
  await atMost(5 * 10, () => on.advanceClock(10 * 60_000));
  t.diagnostic(`${requests.length} requests in 10 minutes`);
  for (const prefix of ["newest/", "web/users/"])
    assert.ok(
      requests.some((one) => one.includes(`prefix=${prefix}`)),
      `${prefix} is not read`,
    );
});

/** Older jobs of 10 kB. Only their markers, as links: S3 would need minutes. */
function addHistory(from: number, to: number): void {
  let empty = "";
  for (let at = from; at < to; at++) {
    // A file system limits the links to one file.
    if (at % 1000 === 0) writeFileSync((empty = path.join(on.s3Directory, `empty-${at}`)), "");
    const upload = { bucket: "", key: "anna/a.mp4", etag: "", recipe: "web", size: 10_000 };
    const job = { job: at.toString(16).padStart(20, "0"), submitted_unix_ms: newest - 2000 - at };
    for (const marker of markersOf({ ...upload, ...job }).slice(1))
      linkSync(empty, path.join(on.s3Directory, buckets.results, marker));
  }
}

const begin = (bytes: number) =>
  ask("POST", "/api/uploads", { name: "a.mp4", bytes, recipe: "web" });
const used = async (): Promise<number> => (await ask("GET", "/api/me")).body.used_bytes;

test("the sum of old uploads counts each once, and deleted ones refuse nothing", async () => {
  await on.restart(counted);
  const before = await used();
  addHistory(0, 3000);
  assert.deepEqual([await used(), await used()], [before + 30e6, before + 30e6]);
  // As `vpctl jobs delete` does.
  const old = (await on.store.list(buckets.results, "owners/anna/")).slice(-100);
  await on.store.delete(
    buckets.results,
    old.map(({ key }) => key),
  );
  const left = 2e9 - before - 29e6;
  assert.deepEqual([(await begin(left + 1)).status, (await begin(left)).status], [413, 200]);
  await ask("DELETE", "/api/uploads");
});

test("with 100,000 finished jobs, a start, the list and an upload stay cheap", async () => {
  // The quota has its sum from the test before. To count again costs a request per 1,000 jobs.
  addHistory(3000, HISTORY);
  await atMost(25, async () => {
    await on.restart(counted);
    const has = (text: string) => requests.some((one) => one.includes(text));
    await until(
      "webhooks and retention",
      () => has("outbox.json?x-id=Put") && has("owners/shared"),
    );
  });
  await atMost(5 * PAGE, async () => {
    for (const page of await Promise.all([jobs(), jobs(), jobs()]))
      assert.equal(page.jobs.length, PAGE);
  });
  await atMost(35, async () => {
    const { upload } = (await begin(5)).body;
    assert.equal(await send(upload, 1, new Uint8Array(5)), 200);
    assert.equal((await ask("POST", `/api/uploads/${upload}/complete`)).status, 200);
  });
});

test("the players of a preview share their reads", async () => {
  const clip = await video(on, "early.mp4", Date.now(), "anna");
  await clip.plan();
  await clip.transcode(2);
  const playlist = () => ask("GET", `/api/jobs/${clip.id}/preview/video.m3u8`);
  assert.equal((await playlist()).status, 200);
  // The cached job expires, so one of the players must read it again.
  await on.advanceClock(1000);
  await atMost(12, () => Promise.all(Array.from({ length: 30 }, playlist)));
});
