// New jobs from the original of a finished one, which the API and vpctl make alike.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { CreateBucketCommand } from "@aws-sdk/client-s3";
import type { Edits, Job } from "../service/model/schema.ts";
import { computeBroadcastJobId } from "../service/storage/ids.ts";
import { keys, LIVE_RECIPE } from "../service/storage/records.ts";
import type { Submitted, Upload } from "../service/storage/records.ts";
import { createApiClient } from "./support/api-client.ts";
import { buildCatalog } from "./support/catalog.ts";
import { closeJob, submitVideo } from "./support/fake-pipeline.ts";
import { buckets, startHarness } from "./support/harness.ts";

const harness = await startHarness();
after(() => harness.stop());
await harness.s3.send(new CreateBucketCommand({ Bucket: "archive" }));

interface Changes {
  recipe?: string;
  edits?: Edits;
  clear_edits?: boolean;
}

async function signIn(name: string, cookie: Promise<string> = harness.createUser(name)) {
  const { request, sendPart } = createApiClient(harness.url, await cookie);
  return {
    request,
    retry: async (job: string, changes: Changes) =>
      (await request("POST", `/api/jobs/${job}/retry`, changes)).body,
    read: async (job: string): Promise<Job> => (await request("GET", `/api/jobs/${job}`)).body,
    /** Returns a finished job, whose original has five bytes. */
    transcode: async (settings: object = {}): Promise<string> => {
      const file = { name: "会議.mp4", bytes: 5, multipart: true, ...settings };
      const { upload } = (await request("POST", "/api/uploads", file)).body;
      await sendPart(upload, 1, Buffer.from("video"));
      const { job } = (await request("POST", `/api/uploads/${upload}/complete`)).body;
      await closeJob(harness, job, "done");
      return job;
    },
  };
}

async function retryWithVpctl(job: string, { recipe, edits = {}, clear_edits }: Changes) {
  const options = { recipe, start: edits.start_s, end: edits.end_s, poster: edits.poster_s };
  const given = Object.entries(options).filter(([, value]) => value !== undefined);
  const flags = given.map(([name, value]) => `--${name}=${value}`);
  if (clear_edits) flags.push("--clear-edits");
  return harness.vpctl("-o", "json", "jobs", "retry", job, ...flags).then(
    ({ stdout }) => JSON.parse(stdout),
    ({ stderr }) => ({ error: stderr }),
  );
}

async function readSubmitted(job: string): Promise<Submitted & Upload> {
  return JSON.parse((await harness.store.read(buckets.results, keys.submitted(job)))!);
}

async function readOriginal(job: string): Promise<string | undefined> {
  return harness.store.read(buckets.uploads, (await readSubmitted(job)).key);
}

for (const client of ["api", "vpctl"]) {
  const user = await signIn(client, harness.createAdmin(client));
  const retry = client === "api" ? user.retry : retryWithVpctl;

  test(`${client}: a retry replaces what it names, and keeps the rest`, async () => {
    const edits = { start_s: 2, end_s: 9, loudness_lufs: -16 };
    const first = await user.transcode({ edits, metadata: { id: "42" } });

    const cases: [Changes, string, Edits][] = [
      [{ recipe: "hls" }, "hls", edits],
      [{ edits: { poster_s: 3 } }, "web", { ...edits, poster_s: 3 }],
      [{ edits: { start_s: 20 } }, "web", { start_s: 20, loudness_lufs: -16 }],
      [{ edits: { poster_s: 0 }, clear_edits: true }, "web", { poster_s: 0 }],
      [{ clear_edits: true }, "web", {}],
      [{}, "web", edits],
    ];
    for (const [changes, recipe, expected] of cases) {
      const { job } = await retry(first, changes);
      const created = await user.read(job);
      assert.deepEqual(
        [created.recipe, created.edits, created.file, created.metadata, created.owner],
        [recipe, expected, "会議.mp4", { id: "42" }, client],
      );
      const { version } = buildCatalog().shipped.find(({ name }) => name === recipe)!;
      assert.equal((await readSubmitted(job)).recipe_version, version);
    }

    assert.match((await retry(first, { edits: { poster_s: 1 } })).error, /poster is at 1 s/);
    assert.match((await retry(first, { recipe: "unknown" })).error, /unknown/);
    assert.deepEqual((await user.read(first)).edits, edits);
  });

  test(`${client}: each of the two jobs outlives the other`, async () => {
    const first = await user.transcode();
    const second = (await retry(first, { recipe: "hls" })).job;
    assert.ok((await retry(second, { recipe: "web" })).error, "it is still open");
    await user.request("DELETE", `/api/jobs/${first}`);
    await closeJob(harness, second, "done");

    const third = (await retry(second, { edits: { end_s: 1 } })).job;
    await closeJob(harness, third, "done");
    assert.equal(await readOriginal(third), "video");
    await user.request("DELETE", `/api/jobs/${third}`);
    assert.equal(await readOriginal(second), "video");
  });

  test(`${client}: an import is read again, with the changes`, async () => {
    await harness.put("archive", "a.mp4", "video");
    const body = { source: "s3://archive/a.mp4", destination: "s3://site/a/" };
    const first = (await user.request("POST", "/api/jobs", body)).body.job;
    await closeJob(harness, first, "done");

    const { job } = await retry(first, { recipe: "hls", edits: { poster_s: 1 } });
    const expected = { recipe: "hls", edits: { poster_s: 1 }, destination: body.destination };
    assert.partialDeepStrictEqual(await user.read(job), expected);
  });

  test(`${client}: the recording of a broadcast is its original, if it has one`, async () => {
    const record = async (started_unix_ms: number, names: string[]) => {
      const broadcast = {
        owner: client,
        stream: "0".repeat(12),
        title: "Webinar",
        started_unix_ms,
      };
      const job = computeBroadcastJobId(broadcast);
      const submitted = { ...broadcast, job, recipe: LIVE_RECIPE, submitted_unix_ms: 1 };
      await harness.put(buckets.results, keys.submitted(job), JSON.stringify(submitted));
      for (const name of names) await harness.put(buckets.results, keys.output(job, name), name);
      await closeJob(
        harness,
        job,
        "done",
        names.map((name) => ({ name, bytes: name.length })),
      );
      return job;
    };

    const changes = { edits: { start_s: 60 } };
    const { job } = await retry(await record(1, ["poster.jpg", "recording.mp4"]), changes);
    const expected = { ...changes, recipe: "web", file: "Webinar", owner: client };
    assert.partialDeepStrictEqual(await user.read(job), expected);
    assert.equal(await readOriginal(job), "recording.mp4");

    for (const names of [[], ["recording.mp4", "recording-2.mp4"]]) {
      const broadcast = await record(2 + names.length, names);
      assert.match((await retry(broadcast, changes)).error, /no single recording/);
    }
  });
}

test("only the owner gets a new version, once for the same changes, within the quota", async () => {
  const anna = await signIn("anna", harness.createUser("anna", 16));
  const first = await anna.transcode();
  const shared = await submitVideo(harness, "a.mp4", Date.now());
  await shared.finish();
  const changes = { recipe: "hls" };
  assert.equal((await (await signIn("bert")).retry(first, changes)).code, "job-unknown");
  assert.equal((await anna.retry(shared.id, changes)).code, "not-owner");
  const watermark = { image: "0".repeat(64) };
  assert.equal((await anna.retry(first, { edits: { watermark } })).code, "bad-edits");

  const [second, again] = await Promise.all([1, 2].map(() => anna.retry(first, changes)));
  assert.equal(again.job, second.job);
  assert.notEqual((await anna.retry(first, { edits: { end_s: 1 } })).job, second.job);
  assert.equal((await anna.retry(first, changes)).job, second.job);
  assert.equal((await anna.request("GET", "/api/me")).body.used_bytes, 15);
  assert.equal((await anna.retry(first, { edits: { end_s: 2 } })).code, "over-quota");
});
