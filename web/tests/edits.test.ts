// The edits of a job: their rules, the API, and the form in a real browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { checkEdits, parseTime } from "../service/model/edits.ts";
import { computeUploadJobId } from "../service/storage/ids.ts";
import { keys } from "../service/storage/records.ts";
import { MAX_WATERMARKS } from "../service/jobs/watermarks.ts";
import { createApiClient } from "./support/api-client.ts";
import {
  chooseFiles,
  findAccessibilityViolations,
  newPage,
  openBrowser,
  openSignedIn,
} from "./support/browser.ts";
import { DEADLINE_MS } from "./support/deadline.ts";
import { closeJob } from "./support/fake-pipeline.ts";
import { buckets, startHarness } from "./support/harness.ts";

const directory = await mkdtemp(path.join(tmpdir(), "vp-edits-"));
const [harness, browser] = await Promise.all([startHarness(), openBrowser()]);
after(async () => {
  await browser.close();
  await harness.stop();
  await rm(directory, { recursive: true });
});

function generateFile(name: string, source: string): string {
  execFileSync("ffmpeg", ["-v", "error", "-f", "lavfi", "-i", source, path.join(directory, name)]);
  return path.join(directory, name);
}

const logo = generateFile("logo.png", "testsrc=d=0.04");
const clip = generateFile("clip.mp4", "color=d=20:r=1");
const png = await readFile(logo);

test("the rules and the job ids are those of the pipeline", async () => {
  const file = path.join(import.meta.dirname, "../../tests/edits.json");
  const { times, edits } = JSON.parse(await readFile(file, "utf8"));
  for (const [text, seconds] of times) assert.equal(parseTime(text) ?? null, seconds, text);
  for (const [given, problem] of edits) assert.equal(checkEdits(given) ?? null, problem);
  const settings = { recipe: "web", edits: '{"end_s":5}' };
  assert.equal(computeUploadJobId("up", "a.mp4", "abc", settings), "da893c5334788cf23a57");
});

test("wrong edits begin no upload, and a retry keeps the right ones", async () => {
  const { request, sendPart } = createApiClient(harness.url, await harness.createUser("anna"));
  const other = createApiClient(harness.url, await harness.createUser("bert"));
  const { image } = (await request("POST", "/api/watermarks", { png: png.toString("base64") }))
    .body;
  const file = { name: "a.mp4", bytes: 1, recipe: "web", multipart: true };
  for (const [requestAs, edits, code] of [
    [request, { start_s: 9, end_s: 3 }, "bad-edits"],
    [request, { speed: 2 }, "bad-request"],
    [other.request, { watermark: { image } }, "bad-edits"],
  ] as const) {
    assert.equal((await requestAs("POST", "/api/uploads", { ...file, edits })).body.code, code);
  }
  assert.equal((await request("GET", "/api/me")).body.unfinished_uploads, 0);

  const edits = { end_s: 5, watermark: { image } };
  const { upload } = (await request("POST", "/api/uploads", { ...file, edits })).body;
  await sendPart(upload, 1, new Uint8Array(1));
  const { job } = (await request("POST", `/api/uploads/${upload}/complete`)).body;
  await closeJob(harness, job, "failed");
  const retriedId = (await request("POST", `/api/jobs/${job}/retry`)).body.job;
  assert.deepEqual((await request("GET", `/api/jobs/${retriedId}`)).body.edits, edits);
});

test("the images of a user are limited in kind, size and number", async () => {
  const { request } = createApiClient(harness.url, await harness.createUser("carl"));
  const add = async (...parts: Buffer[]) =>
    (await request("POST", "/api/watermarks", { png: Buffer.concat(parts).toString("base64") }))
      .status;

  assert.equal(await add(png.subarray(0, 100)), 400);
  assert.equal(await add(png, Buffer.alloc(1_000_000)), 400);
  assert.equal(await add(png, Buffer.alloc(900_000)), 200);
  for (let index = 0; index < MAX_WATERMARKS; index++) {
    assert.equal(await add(png, Buffer.alloc(index)), 200);
  }
  const stored = await harness.store.list(buckets.results, keys.watermark("carl", ""));
  assert.equal(stored.length, MAX_WATERMARKS);
});

test("the form refuses wrong values before the upload, and edits one upload", async () => {
  const page = await newPage(browser);
  await page.clock.install();
  await openSignedIn(page, harness.url, await harness.createUser("dora"));
  await page.getByText("Trim, poster, loudness, watermark").click();
  const start = page.getByLabel("Start");
  const end = page.getByLabel("End", { exact: true });
  await start.fill("soon");
  await chooseFiles(page, clip);
  await page.getByText("Nothing was uploaded, because an edit is wrong. Write a time").waitFor();

  await start.fill("0:30");
  // The web app skips this check if the browser needs too long to read the duration.
  await page.clock.pauseAt(Date.now() + DEADLINE_MS);
  await chooseFiles(page, clip);
  await page.getByText('"clip.mp4" lasts only 0:20').waitFor();
  await page.clock.resume();
  await page.getByLabel("Watermark").setInputFiles(clip);
  await page.getByText("The watermark is not a complete PNG.").waitFor();
  assert.deepEqual(await harness.store.list(buckets.uploads, "dora/"), []);

  await start.fill("1.5");
  await end.fill("0:10");
  await page.getByLabel("Loudness").selectOption("-16");
  await page.getByLabel("Watermark").setInputFiles(logo);
  await page.getByLabel("Position").selectOption("top-left");
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await chooseFiles(page, clip);
  await page
    .locator("article")
    .getByText("Edited: from 0:01.5 to 0:10, −16 LUFS, watermark")
    .waitFor();
  await page.getByText("The next upload is edited: −16 LUFS, watermark").waitFor();

  const [upload] = await harness.store.list(buckets.uploads, "dora/");
  const { watermark } = JSON.parse(
    (await harness.store.head(buckets.uploads, upload!.key))!.metadata["vp-edits"]!,
  );
  assert.deepEqual([watermark.position, watermark.size_percent], ["top-left", 20]);
  assert.ok(await harness.store.head(buckets.results, keys.watermark("dora", watermark.image)));
  await page.getByRole("button", { name: "Clear edits" }).click();
  await page.getByText("Trim, poster, loudness, watermark").waitFor();
});

test("a video's page makes a new version, which begins with the edits of the first", async () => {
  const cookie = await harness.createUser("emil");
  const { request, sendPart } = createApiClient(harness.url, cookie);
  const { image } = (await request("POST", "/api/watermarks", { png: png.toString("base64") }))
    .body;
  const watermark = { image, position: "center", size_percent: 5 };
  const edits = { start_s: 61.5, end_s: 90, loudness_lufs: -18, watermark };
  const file = { name: "a.mp4", bytes: 1, multipart: true, edits };
  const { upload } = (await request("POST", "/api/uploads", file)).body;
  await sendPart(upload, 1, new Uint8Array(1));
  const { job } = (await request("POST", `/api/uploads/${upload}/complete`)).body;
  await closeJob(harness, job, "done");

  const page = await newPage(browser);
  await openSignedIn(page, harness.url, cookie);
  await page.goto(`${harness.url}/videos/${job}`);
  await page.getByText("Make a new version from the original").click();
  await page.getByLabel("Poster at").fill("3");
  await page.getByText("The poster is at 3 s of the original").waitFor();
  await page.getByLabel("Poster at").fill("1:10");
  await page.getByLabel("End", { exact: true }).fill("");
  await page.getByLabel("Recipe").selectOption("hls");
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await page.getByRole("button", { name: "Make new version" }).click();
  await page.getByText("Edited: from 1:01.5, poster at 1:10, −18 LUFS, watermark").waitFor();
  const created = (await request("GET", `/api/jobs/${path.basename(page.url())}`)).body;
  const expected = { start_s: 61.5, poster_s: 70, loudness_lufs: -18, watermark };
  assert.deepEqual([created.recipe, created.edits], ["hls", expected]);
});
