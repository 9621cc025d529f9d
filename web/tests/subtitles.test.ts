// Subtitle files that come with a video or are added later, which the API and vpctl handle alike.

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { findVideos, MAX_SUBTITLE_BYTES } from "../service/model/subtitles.ts";
import { keys } from "../service/storage/records.ts";
import type { Submitted } from "../service/storage/records.ts";
import { createApiClient } from "./support/api-client.ts";
import { closeJob } from "./support/fake-pipeline.ts";
import { buckets, startHarness } from "./support/harness.ts";

const harness = await startHarness();
const directory = await mkdtemp(path.join(tmpdir(), "vp-subtitles-"));
after(async () => {
  await harness.stop();
  await rm(directory, { recursive: true });
});

function createFile(name: string, text: string) {
  const srt = Buffer.from(`1\n00:00:01,000 --> 00:00:02,000\n${text}\n`, "latin1");
  return { name, base64: srt.toString("base64") };
}

async function save({ name, base64 }: ReturnType<typeof createFile>): Promise<string> {
  await writeFile(path.join(directory, name), Buffer.from(base64, "base64"));
  return path.join(directory, name);
}

async function vpctl(...words: string[]) {
  return JSON.parse((await harness.vpctl("-o", "json", ...words)).stdout);
}

/** Returns what `ingest` would find. */
async function readJob(owner: string, job: string) {
  const read = (key: string) => harness.store.read(buckets.results, key);
  const submitted: Submitted = JSON.parse((await read(keys.submitted(job)))!);
  const json = await read(keys.subtitles(owner, submitted.subtitles!));
  return { json: json!, files: JSON.parse(json!).files, mediaOf: submitted.media_of };
}

/** Plays the pipeline, and then lets the owner's bundles expire. */
async function finish(owner: string, job: string): Promise<void> {
  await harness.put(buckets.results, keys.job_subtitles(job), (await readJob(owner, job)).json);
  const output = { name: "video.mp4", key: keys.output(job, "video.mp4") };
  await harness.put(buckets.results, output.key, "");
  await closeJob(harness, job, "done", [output]);
  await harness.store.deleteAll(buckets.results, keys.subtitles(owner, ""));
}

for (const client of ["api", "vpctl"]) {
  const { request, sendPart } = createApiClient(harness.url, await harness.createUser(client));
  type Files = ReturnType<typeof createFile>[];

  const submit = async (files: Files): Promise<string> => {
    if (client === "vpctl") {
      await Promise.all(files.map(save));
      const video = await save(createFile("talk.mp4", ""));
      return (await vpctl("submit", video, "--owner", client))[0].job;
    }
    const { subtitles } = (await request("POST", "/api/subtitles", { files })).body;
    const video = { name: "talk.mp4", bytes: 5, multipart: true, subtitles };
    const { upload } = (await request("POST", "/api/uploads", video)).body;
    await sendPart(upload, 1, Buffer.from("video"));
    return (await request("POST", `/api/uploads/${upload}/complete`)).body.job;
  };
  const resubmit = async (job: string, action: string, files: Files = []): Promise<string> => {
    if (client === "vpctl") {
      return (await vpctl("jobs", action, job, ...(await Promise.all(files.map(save))))).job;
    }
    const body = files.length ? { files } : {};
    return (await request("POST", `/api/jobs/${job}/${action}`, body)).body.job;
  };

  test(`${client}: a video keeps its subtitle files through additions and retries`, async () => {
    const english = createFile("talk.en.srt", "Hello");
    const files = [createFile("talk.de.srt", "Grüse"), english];
    const first = await submit(files);
    assert.deepEqual((await readJob(client, first)).files, files);
    await finish(client, first);

    const corrected = createFile("talk.de.srt", "Grüße");
    const second = await resubmit(first, "subtitles", [corrected]);
    const added = await readJob(client, second);
    assert.deepEqual(added.files, [english, { ...corrected, is_added: true }]);
    assert.equal(added.mediaOf, first);
    await finish(client, second);

    const retried = await readJob(client, await resubmit(second, "retry"));
    assert.deepEqual([retried.files, retried.mediaOf], [added.files, undefined]);
  });
}

test("the API refuses what a job could not use", async () => {
  const { request, sendPart } = createApiClient(harness.url, await harness.createUser("ada"));
  const video = { name: "talk.mp4", bytes: 5, multipart: true };
  const { upload } = (await request("POST", "/api/uploads", video)).body;
  await sendPart(upload, 1, Buffer.from("video"));
  const { job } = (await request("POST", `/api/uploads/${upload}/complete`)).body;
  await closeJob(harness, job, "failed");

  const file = createFile("a.srt", "Hello");
  const fill = (bytes: number) => ({ ...file, base64: Buffer.alloc(bytes).toString("base64") });
  const cases: [string, object, string | undefined][] = [
    ["subtitles", { files: [fill(MAX_SUBTITLE_BYTES)] }, undefined],
    ["subtitles", { files: [fill(MAX_SUBTITLE_BYTES), file] }, "bad-subtitles"],
    ["subtitles", { files: Array(65).fill(file) }, "bad-subtitles"],
    ["subtitles", { files: [{ ...file, name: "a.pdf" }] }, "bad-subtitles"],
    ["subtitles", { files: [fill(0)] }, "bad-subtitles"],
    ["uploads", { ...video, subtitles: "0".repeat(64) }, "bad-subtitles"],
    [`jobs/${job}/subtitles`, { files: [file] }, "job-without-video"],
  ];
  for (const [route, body, code] of cases) {
    assert.equal((await request("POST", `/api/${route}`, body)).body.code, code, route);
  }

  const other = createApiClient(harness.url, await harness.createUser("eve"));
  const foreign = await other.request("POST", `/api/jobs/${job}/subtitles`, { files: [file] });
  assert.equal(foreign.status, 404);
});

test("the web app gives a file to the videos that it is named after", () => {
  const videos = ["a/talk.mp4", "a/talk.2.mp4", "a/demo.mov", "b/talk.mp4"];
  for (const [file, expected] of Object.entries({
    "a/talk.srt": "a/talk.mp4",
    "a/talk.2.pt-BR.srt": "a/talk.2.mp4",
    "a/Demo.mov_de.vtt": "a/demo.mov",
    "b/talk.2.srt": "",
    "a/talks.srt": "",
  })) {
    assert.equal(findVideos(file, videos).join(), expected, file);
  }
});
