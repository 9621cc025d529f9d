// What a user can store and start, also with a client that lies.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { UploadPartCommand } from "@aws-sdk/client-s3";
import type { Job } from "../service/schema.ts";
import { checksum, client } from "./support/api-client.ts";
import { video } from "./support/fake-pipeline.ts";
import { buckets, stand } from "./support/harness.ts";

const on = await stand({}, { limits: { quota_gb: 2, open_uploads: 3, open_jobs: 4 } });
after(() => on.stop());

async function user(name: string, quota?: number | null) {
  const { ask, send } = client(on.url, await on.user(name, quota));
  const begin = (bytes: number) =>
    ask("POST", "/api/uploads", { name: "a.mp4", bytes, recipe: "web" });
  return { ask, send, begin, me: async () => (await ask("GET", "/api/me")).body };
}

test("an upload cannot be larger than it was declared", async () => {
  const { ask, send, begin, me } = await user("anna", 1000);
  const { upload } = (await begin(1)).body;
  const large = new Uint8Array(2000);
  assert.equal(await send(upload, 1, large), 403);
  const second = { number: 2, crc32: checksum(large) };
  const refused = await ask("POST", `/api/uploads/${upload}/parts`, second);
  assert.equal(refused.body.code, "part-unknown");

  // As with an S3 server that does not check the signed length.
  const [Key, UploadId] = Buffer.from(upload, "base64url").toString().split("\n");
  const part = { Bucket: buckets.uploads, Key, UploadId, PartNumber: 1, Body: large };
  await on.s3.send(new UploadPartCommand(part));
  const completed = await ask("POST", `/api/uploads/${upload}/complete`, { bytes: large.length });
  assert.deepEqual([completed.status, completed.body.code], [413, "too-large"]);
  assert.equal((await ask("GET", `/api/uploads/${upload}`)).status, 410);
  assert.equal((await me()).used_bytes, 0);
});

test("unfinished uploads count, also if they begin at the same time", async () => {
  const { ask, send, begin, me } = await user("bert", 1000);
  const answers = await Promise.all(Array.from({ length: 5 }, () => begin(400)));
  assert.deepEqual(answers.map(({ status }) => status).sort(), [200, 200, 413, 413, 413]);
  const [first, second] = answers.flatMap(({ body }) => body.upload ?? []);
  assert.equal(await send(first, 1, new Uint8Array(400)), 200);
  assert.equal((await ask("POST", `/api/uploads/${first}/complete`)).status, 200);

  const forged = Buffer.from(`${Buffer.from(second, "base64url")}x`).toString("base64url");
  await ask("DELETE", `/api/uploads/${forged}`);
  const { used_bytes, unfinished_uploads } = await me();
  assert.deepEqual([used_bytes, unfinished_uploads], [800, 1]);

  await ask("DELETE", "/api/uploads");
  assert.equal((await ask("GET", `/api/uploads/${second}`)).status, 410);
  assert.equal((await begin(601)).status, 413);
  assert.equal((await begin(600)).status, 200);
});

test("results count until their video is deleted", async () => {
  const clip = await video(on, "done.mp4", Date.now(), "cleo");
  const { ask, me } = await user("cleo");
  const before = (await me()).used_bytes;
  await clip.finish();
  const job = (await ask("GET", `/api/jobs/${clip.id}`)).body as Job;
  const bytes = job.outputs.reduce((sum, output) => sum + output.bytes, 0);
  assert.ok(bytes > 0);
  assert.equal((await me()).used_bytes, before + bytes);
  await ask("DELETE", `/api/jobs/${clip.id}`);
  assert.equal((await me()).used_bytes, 0);
});

test("a retry needs room for its copy", async () => {
  const clip = await video(on, "broken.mp4", Date.now(), "carl");
  await clip.fail("It is not a video.");
  const { bytes } = (await on.store.head(buckets.uploads, clip.key))!;
  const { ask, me } = await user("carl", 3 * bytes - 1);
  const retry = () => ask("POST", `/api/jobs/${clip.id}/retry`);
  const answers = await Promise.all([retry(), retry()]);
  assert.deepEqual(answers.map(({ status }) => status).sort(), [200, 413]);
  assert.equal((await me()).used_bytes, 2 * bytes);
});

test("a user has the default quota, unless an administrator has removed it", async () => {
  assert.equal((await (await user("dora")).begin(3e9)).body.code, "over-quota");
  assert.equal((await (await user("emil", null)).begin(3e9)).status, 200);
});

test("a user has a limited number of unfinished uploads and of open jobs", async () => {
  const { ask, begin } = await user("finn");
  for (let count = 0; count < 3; count++) assert.equal((await begin(1)).status, 200);
  assert.equal((await begin(1)).body.code, "too-many-uploads");
  await ask("DELETE", "/api/uploads");

  const clips = await Promise.all([1, 2, 3, 4].map(() => video(on, "a.mp4", Date.now(), "finn")));
  const refused = await begin(1);
  assert.deepEqual([refused.status, refused.body.code], [429, "too-many-jobs"]);
  await clips[0]!.fail("It is not a video.");
  const retry = () => ask("POST", `/api/jobs/${clips[0]!.id}/retry`);
  assert.equal((await retry()).status, 200);
  assert.equal((await retry()).body.code, "too-many-jobs");
});
