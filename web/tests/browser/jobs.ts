// The cards of jobs: progress, failures and results.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import type { Page } from "playwright-core";
import {
  findAccessibilityViolations,
  findCard,
  findRow,
  newPage,
  readStartPosition,
} from "../support/browser.ts";
import { buildScalingStatus, buildStatus } from "../support/cluster-status.ts";
import { submitVideo } from "../support/fake-pipeline.ts";
import { audioFixture, hlsFixture, mp4Fixture, thumbnailsFixture } from "../support/fixtures.ts";
import { waitUntil } from "../support/harness.ts";
import { browser, dropFile, finishOnCard, harness, openApp, writeStatus } from "./setup.ts";

test("a card shows the progress of a video, and then plays it", async () => {
  const clip = await submitVideo(harness, "Ørsted.mov", Date.now());
  const page = await openApp();
  await findCard(page, "Ørsted.mov").getByText("The video is being read").waitFor();
  await clip.plan();
  await clip.report({ chunks: "100001".padEnd(24, "0") });
  await findCard(page, "Ørsted.mov").getByText("2 of 24 chunks done").waitFor();
  await clip.report({ chunks: "111001".padEnd(24, "0") });
  await page.getByRole("status").getByText("Ørsted.mov: 10% processed").waitFor();

  // The stream of a service that restarts begins again.
  await harness.restart();
  await clip.report({ chunks: "1".repeat(5).padEnd(2400, "0") });
  await findCard(page, "Ørsted.mov")
    .getByText(/5 of 2,?400 chunks done/)
    .waitFor();

  await clip.finish();
  await findCard(page, "Ørsted.mov")
    .getByText(/Done\..*using 3\smin 20\ss of CPU time/)
    .waitFor();
  await page.getByTitle("Play from 0:28").click();
  await page.waitForFunction(() => document.querySelector("video")?.played.length);
  const start = await readStartPosition(findCard(page, "Ørsted.mov"));
  assert.ok(Math.abs(start - 29) < 2, `it began at ${start} s`);

  const download = page.waitForEvent("download");
  await page.getByRole("link", { name: "Download Ørsted.mov" }).click();
  assert.equal((await download).suggestedFilename(), "Ørsted 360p.mp4");
  // The video belongs to `shared`, so the user must not be able to change it.
  const changes = findCard(page, "Ørsted.mov").getByRole("button", { name: /^(Delete|Copy link)/ });
  assert.equal(await changes.count(), 0);
});

const waitForPlayback = (page: Page, tag = "video") =>
  page.waitForFunction(
    (name) => (document.querySelector<HTMLMediaElement>(name)?.currentTime ?? 0) > 0.2,
    `${tag}[controls]`,
  );

test("HLS plays on a card and behind a share link, and hls.js is loaded only then", async () => {
  const page = await openApp();
  await finishOnCard(page, "keynote.mkv", "anna", hlsFixture());
  const scripts: string[] = [];
  page.on(
    "request",
    (request) => request.resourceType() === "script" && scripts.push(request.url()),
  );
  await page.getByRole("button", { name: "Play keynote.mkv" }).click();
  await waitForPlayback(page);
  assert.equal(scripts.length, 1);
  assert.equal(
    await page.evaluate(() => Math.round(document.querySelector("video")?.duration ?? 0)),
    48,
  );

  assert.deepEqual(await findAccessibilityViolations(page), []);

  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.getByRole("button", { name: "Copy link to keynote.mkv" }).click();
  await page.getByText("The link is in the clipboard.").waitFor();
  const guest = await newPage(browser);
  await guest.goto(await page.evaluate(() => navigator.clipboard.readText()));
  await guest.waitForFunction(() => (document.querySelector("video")?.duration ?? 0) > 40);
  assert.deepEqual(await findAccessibilityViolations(guest), []);
  await guest.evaluate(() => document.querySelector("video")?.play());
  await waitForPlayback(guest);

  await findRow(page, "keynote.mkv").getByRole("link").click();
  await page.getByText("All 10 files").click();
  await page.getByRole("link", { name: "hls-360p.m4s" }).waitFor();
  await page.getByText(guest.url(), { exact: true }).waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);
});

test("rows can be downloaded, and without a video output no frame is shown", async () => {
  const rows = Buffer.from('{"time_s":1.5}\n');
  const page = await openApp();
  for (const [name, { outputs, files }] of [
    ["street.mp4", mp4Fixture()],
    ["trailer.mp4", { outputs: [], files: {} }],
  ] as const) {
    await finishOnCard(page, name, "anna", {
      outputs: [...outputs, { kind: "rows", name: "cuts.jsonl" }],
      files: { ...files, "cuts.jsonl": rows },
    });

    const download = page.waitForEvent("download");
    await findCard(page, name).getByRole("link", { name: "Download cuts.jsonl" }).click();
    assert.deepEqual(readFileSync(await (await download).path()), rows);
  }

  const card = findCard(page, "trailer.mp4");
  assert.equal(await card.getByRole("link", { name: "Download" }).count(), 1);
  assert.equal(await card.locator("video, img, .poster").count(), 0);
  assert.deepEqual(await findAccessibilityViolations(page), []);
});

test("audio plays, and thumbnails show their frames", async () => {
  const page = await openApp();
  for (const [name, fixture] of [
    ["song.flac", audioFixture()],
    ["lecture.mp4", thumbnailsFixture()],
  ] as const) {
    await finishOnCard(page, name, "anna", fixture);
  }

  await page.getByRole("button", { name: "Play song.flac" }).click();
  await waitForPlayback(page, "audio");
  const frames = findCard(page, "lecture.mp4").getByRole("img", { name: "Frames of lecture.mp4" });
  await frames.getByTitle("0:24").waitFor();
  assert.equal(await page.getByRole("button", { name: "Play lecture.mp4" }).count(), 0);
  assert.deepEqual(await findAccessibilityViolations(page), []);
});

test("an audio file is not called a video, although its recipe makes an MP4", async () => {
  const clip = await submitVideo(harness, "podcast.mp3", Date.now(), "anna");
  await clip.plan();
  await clip.finish(null, { video: null, audio: { duration_s: 2 } });

  const card = findCard(await openApp(undefined, `/videos/${clip.id}`), "podcast.mp3");
  await card.getByText(/Done\. .* of audio/).waitFor();
});

test("a computer whose clock is years wrong uploads and shows the right day", async () => {
  const clip = await submitVideo(harness, "clock.mp4", Date.now() - 120_000, "anna");
  await clip.finish();
  // In this time zone, midnight is hours away.
  const timezoneId = Math.abs(new Date().getUTCHours() - 12) < 6 ? "UTC" : "Etc/GMT-12";
  const page = await newPage(browser, { timezoneId });
  await page.clock.install({ time: new Date("2019-02-03T12:00:00Z") });
  await openApp(page);
  // Only a time of today has no date.
  await findRow(page, "clock.mp4")
    .getByText(/^\d\d:\d\d$/)
    .waitFor();
  await dropFile(page, "late.mp4");
  await findCard(page, "late.mp4").getByText("The video is being read").waitFor();
});

test("a connection that stays open and silent is replaced", async () => {
  const page = await newPage(browser);
  await page.clock.install();
  await openApp(page);
  const live = page.getByText(/Nothing in progress|You can close this page/);
  await live.waitFor();

  harness.signal("SIGSTOP");
  try {
    await page.clock.fastForward(31_000);
    await page.getByText("Connection lost.").waitFor();
  } finally {
    harness.signal("SIGCONT");
  }
  await page.clock.fastForward(3_000);
  await live.waitFor();
});

test("a failure says why, and one click tries again", async () => {
  const clip = await submitVideo(harness, "holiday.mp4", Date.now(), "anna");
  await clip.fail("This MP4 file is incomplete: its index is missing.");
  const page = await openApp(undefined, `/videos/${clip.id}`);
  await findCard(page, "holiday.mp4").getByText("its index is missing").waitFor();
  await findCard(page, "holiday.mp4").getByText("Failed attempts").click();
  await findCard(page, "holiday.mp4")
    .getByText("Attempt 2 of unchunked failed: no space on [host]")
    .waitFor();
  await page.getByRole("button", { name: "Try again: holiday.mp4" }).click();
  await findCard(page, "holiday.mp4").getByText("The video is being read").waitFor();
});

test("a job says why it makes no progress, and a warning is not shown as a failure", async () => {
  const clip = await submitVideo(harness, "cut.mkv", Date.now(), "anna");
  const page = await openApp();
  const cut = findCard(page, "cut.mkv");
  await writeStatus(buildScalingStatus(Date.now()));
  await clip.report({ reason: "Waiting for a worker to start.", reason_code: "no_worker" });
  await cut.getByText("Waiting for a worker to start.").waitFor();
  assert.equal(await cut.locator(".warning").count(), 0);
  await page.getByRole("link", { name: "Cluster" }).click();
  await page.getByText("Workers: 2 ready, 1 unhealthy, 2 booting, 1 leaving (up to 8)").waitFor();
  await page.getByText("spark-worker-6 (stopping)").waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await page.goBack();
  await clip.stall("No worker runs.");
  await cut.getByText("No progress. No worker runs.").waitFor();
  await clip.plan();
  await cut.getByText("No progress.").waitFor({ state: "detached" });
  for (const jobs_blocked of ["No driver.", null]) {
    await writeStatus(buildStatus(Date.now()), { jobs_blocked });
    await cut.getByText("No driver.").waitFor({ state: jobs_blocked ? "visible" : "detached" });
  }

  await clip.finish("The file is cut off.");
  await cut.getByText("Note: The file is cut off.").waitFor();
  await cut.getByText("Done.").waitFor();
  assert.equal(await cut.getAttribute("class"), "");
  assert.deepEqual(await findAccessibilityViolations(page), []);
});

test("a result without an image shows a frame of its video", async () => {
  const page = await openApp();
  const results = { "full.mp4": mp4Fixture(), "excerpt.mp4": mp4Fixture("excerpt") };
  for (const [name, fixture] of Object.entries(results)) {
    await finishOnCard(page, name, "anna", fixture);
    const thumbnail = page.getByRole("img", { name: `Thumbnail of ${name}` });
    // The web app may not read the pixels of a video from S3.
    await waitUntil(`the thumbnail of ${name} is red`, async () => {
      const args = [
        ...["-v", "error", "-i", "-"],
        ...["-s", "1x1", "-pix_fmt", "rgb24", "-f", "rawvideo", "-"],
      ];
      const input = await thumbnail.screenshot();
      const [red = 0, green = 0] = execFileSync("ffmpeg", args, { input });
      return red > 200 && green < 60;
    });
    await thumbnail.click();
    await findCard(page, name).locator(".player video").waitFor();
    await thumbnail.waitFor({ state: "detached" });
  }
  assert.deepEqual(await findAccessibilityViolations(page), []);
});
