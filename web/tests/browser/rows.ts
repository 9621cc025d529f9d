// The rows of functions, as a list and as boxes over the player, and the recipe of a stream.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import type { Locator, Page } from "playwright-core";
import { keys } from "../../service/storage/records.ts";
import {
  DESKTOP,
  findAccessibilityViolations,
  findCard,
  measureOverflow,
  PHONE,
  readPosition,
} from "../support/browser.ts";
import { buildCatalog } from "../support/catalog.ts";
import { formatRows, ROWS_NAME, STREAM, submitBroadcast } from "../support/fake-broadcast.ts";
import { defaultFixture, mp4Fixture, previewFiles } from "../support/fixtures.ts";
import type { Fixture } from "../support/fixtures.ts";
import { buckets, waitUntil } from "../support/harness.ts";
import { finishOnCard, harness, openAppAs, storeStream } from "./setup.ts";

/** The player is limited to 70% of the window's height, so here it has bars left and right. */
const LOW_WINDOW = { width: 1280, height: 400 };
const CAT = { label: "cat", box: [0.25, 0.1, 0.75, 0.5] };
const DOG = { label: "dog", box: [0, 0.6, 0.2, 1] };

function finishWithRows(page: Page, name: string, owner: string, media: Fixture, rows: string) {
  return finishOnCard(page, name, owner, {
    outputs: [...media.outputs, { kind: "rows", name: ROWS_NAME }],
    files: { ...media.files, [ROWS_NAME]: Buffer.from(rows) },
  });
}

const findRows = (card: Locator) =>
  card.getByRole("list", { name: `Rows of ${ROWS_NAME}` }).getByRole("listitem");

async function pausePlayer(card: Locator): Promise<void> {
  const video = card.locator(".player video");
  await waitUntil("it plays", () =>
    video.evaluate((video: HTMLVideoElement) => video.played.length),
  );
  await video.evaluate((video: HTMLVideoElement) => video.pause());
}

/** Returns the position from which a video has begun to play. */
async function waitForPlayedStart(video: Locator): Promise<number> {
  const readPlayed = ({ played }: HTMLVideoElement) => played.length > 0 && [played.start(0)];
  const [startS] = await waitUntil("it plays", () => video.evaluate(readPlayed));
  return startS!;
}

async function waitForLabels(card: Locator, labels: string[]): Promise<void> {
  await waitUntil(`the boxes are [${labels}]`, async () =>
    isDeepStrictEqual(await card.locator(".box").allTextContents(), labels),
  );
}

/** Checks where the only box and its label are, on a frame of 16:9 in the middle of the player. */
async function checkBox(card: Locator, { label, box }: typeof CAT): Promise<void> {
  await waitForLabels(card, [label]);
  const [player, drawn, text] = await card
    .locator(".player video, .box, .box span")
    .evaluateAll((elements) => elements.map((element) => element.getBoundingClientRect().toJSON()));

  const width = Math.min(player.width, (player.height * 16) / 9);
  const height = (width * 9) / 16;
  const toX = (fraction: number) => player.left + (player.width - width) / 2 + fraction * width;
  const toY = (fraction: number) => player.top + (player.height - height) / 2 + fraction * height;
  const expected = [toX(box[0]!), toY(box[1]!), toX(box[2]!), toY(box[3]!)];

  const actual = [drawn.left, drawn.top, drawn.right, drawn.bottom];
  const isNear = actual.every((side, index) => Math.abs(side - expected[index]!) < 1);
  assert.ok(isNear, `the box is at ${actual}, and not at ${expected}`);
  assert.deepEqual([text.left, text.top], [drawn.left, drawn.top]);
}

test("a broadcast lists its latest rows with their lag and gaps, and draws them", async () => {
  // The player's time begins at the first segment that is listed, which is 10 s into the broadcast.
  const firstSegment = 5;
  const broadcast = await submitBroadcast(harness, "Garden", "lily");
  await broadcast.plan();
  await broadcast.storeVideo(firstSegment);
  await broadcast.report(firstSegment, 2);
  const page = await openAppAs("lily");
  const card = findCard(page, "Garden");
  await card.getByText(`Waiting for rows of ${ROWS_NAME}`, { exact: true }).waitFor();
  await pausePlayer(card);

  await broadcast.addRows(0, formatRows([{ time_s: 1, label: "fox", score: 0.5 }]));
  await findRows(card).getByText("fox · score 0.5").waitFor();
  const gap = { time_s: 16, vp_gap: { end_s: 18, reason: "ValueError: too dark" } };
  await broadcast.addRows(1, formatRows([{ time_s: 14.2, ...CAT }, gap]));
  await broadcast.report(firstSegment, 30);
  await card.getByText(/The latest rows of rows\.jsonl, 30\ss behind the video/).waitFor();
  await findRows(card).nth(2).waitFor();
  assert.deepEqual(await findRows(card).allTextContents(), [
    "0:16 Gap: ValueError: too dark",
    "0:14 cat · box [0.25,0.1,0.75,0.5]",
    "0:01 fox · score 0.5",
  ]);

  await waitForLabels(card, []);
  await card.getByRole("button", { name: "0:14 cat" }).click();
  await checkBox(card, CAT);
  assert.equal((await readPosition(card)).toFixed(1), "4.2");
  assert.deepEqual(await findAccessibilityViolations(page), []);
  await card.getByRole("button", { name: "0:01 fox" }).click();
  await card.getByText("The stream's archive has no video from this time.").waitFor();

  const many = Array.from({ length: 60 }, (_, index) => ({ time_s: 20, label: `bird ${index}` }));
  await broadcast.addRows(2, formatRows(many));
  await findRows(card).first().getByText("bird 59").waitFor();
  assert.equal(await findRows(card).count(), 50);

  await card.getByRole("button", { name: "Close player" }).click();
  await card.getByText("Rows", { exact: true }).click();
  await findRows(card).first().getByText("bird 59").waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await broadcast.addRows(3, "no JSON\n");
  await card.getByText("No new rows. No valid row begins at this position.").waitFor();
});

test("a click on a row that the live playlist has passed plays the archive", async () => {
  const startUnixMs = Date.now();
  const broadcast = await submitBroadcast(harness, "Porch", "paul", startUnixMs);
  await broadcast.plan();
  await broadcast.storeVideo(0);
  const rows = formatRows([{ time_s: 1, unix_ms: startUnixMs + 1000, ...CAT }]);
  await broadcast.addRows(0, rows);
  await broadcast.report(0, 2);
  const page = await openAppAs("paul");
  const card = findCard(page, "Porch");
  await pausePlayer(card);

  await broadcast.pack(2, rows);
  // The window has 30 segments.
  for (let number = 24; number < 32; number++) await broadcast.storeSegment(number);
  await broadcast.report(2, 30, 30);
  const archive = card.getByLabel(/^Archive, /);
  await waitUntil("the player has the new playlist", async () => {
    await card.getByRole("button", { name: "0:01 cat" }).click();
    return archive.isVisible();
  });
  assert.equal((await waitForPlayedStart(archive)).toFixed(1), "1.0");
});

test("a person picks a time of a stream, watches it and its rows, and exports it", async () => {
  const startUnixMs = new Date("2026-03-01T12:00:00").getTime();
  await storeStream("tara", { name: "Gate", keep_s: 7 * 86400 });
  const notice = { text: "It has ended.", is_problem: false, unix_ms: 1 };
  await harness.put(buckets.cluster, keys.notice("tara", STREAM), JSON.stringify(notice));

  const broadcast = await submitBroadcast(harness, "Monday", "tara", startUnixMs);
  await broadcast.plan();
  await broadcast.pack(5, formatRows([{ time_s: 1, unix_ms: startUnixMs + 1000, ...CAT }]));
  await broadcast.pack(5, formatRows([{ time_s: 15, unix_ms: startUnixMs + 15_000, ...DOG }]));
  await broadcast.close();

  const page = await openAppAs("tara", `/streams/${STREAM}`);
  const card = page.locator("article[data-stream]");
  await card.getByText("Its video is deleted after 7 days.").waitFor();
  await card.getByText("Archive", { exact: true }).click();
  await card.getByLabel("Time to watch").fill("2026-03-01T12:00:08");
  await card.getByRole("button", { name: "Watch" }).click();
  assert.equal((await waitForPlayedStart(card.getByLabel(/^Archive, .*00:08/))).toFixed(1), "0.0");
  assert.deepEqual(await findAccessibilityViolations(page), []);

  const rows = card.getByRole("list", { name: `Archived rows of ${ROWS_NAME}` });
  await rows.getByRole("button", { name: "12:00:15 dog" }).click();
  assert.equal(await rows.getByRole("listitem").count(), 1);
  assert.equal((await waitForPlayedStart(card.getByLabel(/^Archive, .*00:15/))).toFixed(1), "1.0");

  await card.getByRole("button", { name: /^Export/ }).click();
  await page.getByRole("heading", { name: /^Export of Gate, 2026-/ }).waitFor();
});

test("a click on a file's row seeks, and its box stays on the frame at any size", async () => {
  // The dog is not on the first page that the service sends.
  const padding = Array.from({ length: 60 }, () => ({ time_s: 20, text: "x".repeat(20_000) }));
  const rows = formatRows([{ time_s: 10.2, ...CAT }, ...padding, { time_s: 40.6, ...DOG }]);
  const page = await openAppAs("finn");
  await finishWithRows(page, "street.mov", "finn", defaultFixture(), rows);
  const card = findCard(page, "street.mov");
  await card.getByRole("button", { name: "Play street.mov" }).click();
  await pausePlayer(card);

  await card.getByRole("button", { name: "0:10 cat" }).click();
  for (const viewport of [DESKTOP, PHONE, LOW_WINDOW]) {
    await page.setViewportSize(viewport);
    await checkBox(card, CAT);
  }
  assert.equal((await readPosition(card)).toFixed(1), "10.2");
  const video = card.locator(".player video");
  const { width, height } = (await video.boundingBox())!;
  assert.ok(width / height > 2, "the player has no bars");

  assert.equal(await findRows(card).count(), 50);
  await card.getByRole("button", { name: "More rows" }).click();
  await card.getByRole("button", { name: "0:40 dog" }).click();
  await checkBox(card, DOG);
  assert.equal(await card.getByRole("button", { name: "More rows" }).count(), 0);

  await video.evaluate((video: HTMLVideoElement) => (video.currentTime = 9));
  await waitForLabels(card, []);
  await video.evaluate((video: HTMLVideoElement) => video.play());
  await page.waitForFunction(() => document.querySelector(".box")?.textContent === "cat");

  await card.getByRole("button", { name: "0:40 dog" }).click();
  assert.ok(await video.evaluate((video: HTMLVideoElement) => video.paused));
});

test("boxes are drawn on HLS, but not on an excerpt, which has other times", async () => {
  const rows = formatRows([{ time_s: 4.2, ...CAT }]);
  // Like the pipeline's HLS, these segments have timestamps from 10 s on.
  const hls = { outputs: [{ kind: "hls", name: "preview.m3u8" }], files: previewFiles() };
  const page = await openAppAs("hugo");
  await finishWithRows(page, "ladder.mov", "hugo", hls, rows);
  await finishWithRows(page, "teaser.mov", "hugo", mp4Fixture("excerpt"), rows);

  const ladder = findCard(page, "ladder.mov");
  await ladder.getByRole("button", { name: "Play ladder.mov" }).click();
  await pausePlayer(ladder);
  await ladder.getByRole("button", { name: "0:04 cat" }).click();
  await checkBox(ladder, CAT);
  assert.equal((await readPosition(ladder)).toFixed(1), "4.2");

  const teaser = findCard(page, "teaser.mov");
  await teaser.getByRole("button", { name: "Play teaser.mov" }).click();
  await pausePlayer(teaser);
  await findRows(teaser).getByText("cat").waitFor();
  assert.equal(await teaser.locator(".boxes, .rows button").count(), 0);
});

test("odd and huge fields neither break nor widen the page", async () => {
  const markup = "<img src=x>";
  const rows = formatRows([
    { time_s: 2, box: CAT.box, label: markup },
    { time_s: 2, box: [-1e308, 0.5, 1e308, 7], label: { toString: 1 } },
    { time_s: 2, box: [0.9, 0, 1, 1], label: "W".repeat(500_000) },
    { time_s: 2, box: "everywhere", label: null, vp_gap: { reason: { toString: 1 } } },
  ]);
  const page = await openAppAs("olga");
  await finishWithRows(page, "odd.mov", "olga", defaultFixture(), rows);
  await page.setViewportSize(PHONE);
  const card = findCard(page, "odd.mov");
  await card.getByRole("button", { name: "Play odd.mov" }).click();
  await pausePlayer(card);

  await findRows(card).last().getByRole("button").click();
  await waitForLabels(card, [markup, '{"toString":1}', "W".repeat(40)]);
  assert.equal(await measureOverflow(page), 0);
});

test("a stream names a recipe, and one that cannot run live is refused", async (t) => {
  const put = (key: string, value: object) =>
    harness.put(buckets.cluster, key, JSON.stringify(value));
  const own = { has_captions: false, version: "1" };
  const live_refusal = "the recipe stills cannot run live, because a.jpg is of the kind poster";
  const catalog = buildCatalog([
    { ...own, name: "pets", summary: "Find pets" },
    { ...own, name: "stills", summary: "A poster", live_refusal },
  ]);
  await put(keys.RECIPE_CATALOG, catalog);
  await put(keys.LIVE_INGEST, { rtmp: "rtmp://host:1935", srt: "srt://host:8890" });
  t.after(async () => {
    await put(keys.RECIPE_CATALOG, buildCatalog());
    await harness.store.delete(buckets.cluster, [keys.LIVE_INGEST]);
  });

  const page = await openAppAs("sam");
  const create = async (name: string, recipe: string) => {
    await page.getByRole("link", { name: "Streams" }).click();
    await page.getByRole("button", { name: "New live stream" }).click();
    await page.getByLabel("Name of the stream").fill(name);
    await page.getByLabel("Recipe of the stream").selectOption({ label: recipe });
    await page.getByRole("button", { name: "Create" }).click();
  };

  await create("Door", "A poster");
  await page.getByText("The recipe stills cannot run live, because a.jpg is of the kind").waitFor();
  const refused = page.locator("optgroup[label='Cannot run live'] option");
  assert.deepEqual(await refused.allTextContents(), ["A poster"]);
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await page.getByRole("button", { name: "Cancel" }).click();
  await create("Door", "Find pets");
  await findCard(page, "Door").getByText("It uses the recipe pets.").waitFor();
  await create("Yard", "Only the video");
  await findCard(page, "Yard").getByText("The key is not shown again").waitFor();
  const { streams } = await (await page.request.get(`${harness.url}/api/streams`)).json();
  assert.deepEqual(
    streams.map(({ recipe }: { recipe?: string }) => recipe),
    ["pets", undefined],
  );

  const card = findCard(page, "Yard");
  await card.getByText("Recipe and retention").click();
  const change = async (label: string) => {
    await card.getByLabel("Retention of the stream").selectOption({ label });
    await card.getByRole("button", { name: "Change: Yard" }).click();
  };
  await change("Keep for 7 days");
  await card.getByText("Your quota holds 2.1 days of video").waitFor();
  await card.getByText("All its video that is older than 7 days is deleted.").waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);
  await card.getByRole("button", { name: "Delete older video" }).click();
  await card.getByText("Its video is deleted after 7 days.").waitFor();
  await card.getByLabel("Recipe of the stream").selectOption({ label: "Find pets" });
  await change("Keep for 30 days");
  await card.getByText("It uses the recipe pets. Its video is deleted after 30 days.").waitFor();
});
