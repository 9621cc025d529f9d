// What a user can store and start, also with a client that lies.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { UploadPartCommand } from "@aws-sdk/client-s3";
import { computeRank } from "../service/storage/markers.ts";
import { keys } from "../service/storage/records.ts";
import type { Job } from "../service/model/schema.ts";
import { computeChecksum, createApiClient } from "./support/api-client.ts";
import { closeJob, submitVideo } from "./support/fake-pipeline.ts";
import { buckets, startHarness } from "./support/harness.ts";

const harness = await startHarness({}, { limits: { quota_gb: 2, open_uploads: 3, open_jobs: 4 } });
after(() => harness.stop());

async function createUser(name: string, quota?: number | null) {
  const { request, sendPart } = createApiClient(harness.url, await harness.createUser(name, quota));
  const begin = (bytes: number) =>
    request("POST", "/api/uploads", { name: "a.mp4", bytes, multipart: true });
  return { request, sendPart, begin, me: async () => (await request("GET", "/api/me")).body };
}

test("an upload cannot be larger than it was declared", async () => {
  const { request, sendPart, begin, me } = await createUser("anna", 1000);
  const { upload } = (await begin(1)).body;
  const large = new Uint8Array(2000);
  assert.equal(await sendPart(upload, 1, large), 403);
  const second = { number: 2, crc32: computeChecksum(large) };
  const refused = await request("POST", `/api/uploads/${upload}/parts`, second);
  assert.equal(refused.body.code, "part-unknown");

  // This imitates an S3 server that does not check the signed length.
  const [Key, UploadId] = Buffer.from(upload, "base64url").toString().split("\n");
  const part = { Bucket: buckets.uploads, Key, UploadId, PartNumber: 1, Body: large };
  await harness.s3.send(new UploadPartCommand(part));
  const completed = await request("POST", `/api/uploads/${upload}/complete`);
  assert.deepEqual([completed.status, completed.body.code], [413, "too-large"]);
  assert.equal((await request("GET", `/api/uploads/${upload}`)).status, 410);
  assert.equal((await me()).used_bytes, 0);
});

test("unfinished uploads count, also if they begin at the same time", async () => {
  const { request, sendPart, begin, me } = await createUser("bert", 1000);
  const responses = await Promise.all(Array.from({ length: 5 }, () => begin(400)));
  assert.deepEqual(responses.map(({ status }) => status).sort(), [200, 200, 413, 413, 413]);
  const [first, second] = responses.flatMap(({ body }) => body.upload ?? []);
  assert.equal(await sendPart(first, 1, new Uint8Array(400)), 200);
  assert.equal((await request("POST", `/api/uploads/${first}/complete`)).status, 200);

  const forged = Buffer.from(`${Buffer.from(second, "base64url")}x`).toString("base64url");
  await request("DELETE", `/api/uploads/${forged}`);
  const { used_bytes, unfinished_uploads } = await me();
  assert.deepEqual([used_bytes, unfinished_uploads], [800, 1]);

  await request("DELETE", "/api/uploads");
  assert.equal((await request("GET", `/api/uploads/${second}`)).status, 410);
  assert.equal((await begin(601)).status, 413);
  assert.equal((await begin(600)).status, 200);
});

test("results count until their video is deleted", async () => {
  const clip = await submitVideo(harness, "done.mp4", Date.now(), "cleo");
  const { request, me } = await createUser("cleo");
  const before = (await me()).used_bytes;
  await clip.finish();
  const job = (await request("GET", `/api/jobs/${clip.id}`)).body as Job;
  const bytes = job.outputs.reduce((sum, output) => sum + output.bytes, 0);
  assert.ok(bytes > 0);
  assert.equal((await me()).used_bytes, before + bytes);
  await request("DELETE", `/api/jobs/${clip.id}`);
  assert.equal((await me()).used_bytes, 0);
});

test("a retry needs room for its copy", async () => {
  const clip = await submitVideo(harness, "broken.mp4", Date.now(), "carl");
  await clip.fail("It is not a video.");
  const { bytes } = (await harness.store.head(buckets.uploads, clip.key))!;
  const { request, me } = await createUser("carl", 3 * bytes - 1);
  const retry = () => request("POST", `/api/jobs/${clip.id}/retry`);
  await closeJob(harness, (await retry()).body.job, "failed");
  assert.equal((await retry()).status, 413);
  assert.equal((await me()).used_bytes, 2 * bytes);
});

test("a deleted retry counts against further retries for as long as S3 bills it", async () => {
  const clip = await submitVideo(harness, "junk.mp4", Date.now(), "mallory");
  await clip.fail("It is not a video.");
  const { bytes } = (await harness.store.head(buckets.uploads, clip.key))!;
  const { request, begin } = await createUser("mallory", 5 * bytes);
  const retry = () => request("POST", `/api/jobs/${clip.id}/retry`);

  // Only one of these two is still billed.
  for (const days of [30, 32]) {
    const rank = computeRank(Date.now() - days * 24 * 3600 * 1000);
    const job = String(days).repeat(10);
    await harness.put(buckets.results, keys.deleted_retry("mallory", rank, job, `${bytes}`), "");
  }

  // The copy and its result count once each, even if they are deleted twice.
  const { job } = (await retry()).body;
  await harness.put(buckets.results, keys.output(job, "unlisted.mp4"), new Uint8Array(bytes));
  await closeJob(harness, job, "cancelled");
  await Promise.all([1, 2].map(() => request("DELETE", `/api/jobs/${job}`)));
  await harness.restart();

  await closeJob(harness, (await retry()).body.job, "failed");
  assert.equal((await retry()).body.code, "too-many-retries");
  assert.equal((await begin(3 * bytes)).status, 200);
});

test("a deleted retry counts as at least a thousandth of the quota", async () => {
  const clip = await submitVideo(harness, "junk.mp4", Date.now(), "tina");
  await clip.fail("It is not a video.");
  const { bytes } = (await harness.store.head(buckets.uploads, clip.key))!;
  const { request } = await createUser("tina", 2 * bytes + 1);
  const marker = keys.deleted_retry("tina", computeRank(Date.now()), "1".repeat(20), "1");
  await harness.put(buckets.results, marker, "");
  assert.equal((await request("POST", `/api/jobs/${clip.id}/retry`)).body.code, "too-many-retries");
});

test("a user has the default quota, unless an administrator has removed it", async () => {
  assert.equal((await (await createUser("dora")).begin(3e9)).body.code, "over-quota");
  assert.equal((await (await createUser("emil", null)).begin(3e9)).status, 200);
});

test("a user has a limited number of unfinished uploads and of open jobs", async () => {
  const { request, begin } = await createUser("finn");
  for (let count = 0; count < 3; count++) assert.equal((await begin(1)).status, 200);
  assert.equal((await begin(1)).body.code, "too-many-uploads");
  await request("DELETE", "/api/uploads");

  const clips = await Promise.all(
    [1, 2, 3, 4].map(() => submitVideo(harness, "a.mp4", Date.now(), "finn")),
  );
  const refused = await begin(1);
  assert.deepEqual([refused.status, refused.body.code], [429, "too-many-jobs"]);
  await clips[0]!.fail("It is not a video.");
  const retry = (index: number) => request("POST", `/api/jobs/${clips[index]!.id}/retry`);
  await clips[1]!.fail("It is not a video.");
  await submitVideo(harness, "a.mp4", Date.now(), "finn");
  assert.equal((await retry(0)).status, 200);
  assert.equal((await retry(1)).body.code, "too-many-jobs");
});
