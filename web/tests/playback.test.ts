// Playback in a real browser, while a video is transcoded and afterwards.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import type { Locator, Page } from "playwright-core";
import { accessibilityFaults, newPage, openBrowser, positionIn } from "./support/browser.ts";
import { hls, plain, video, withCaptions } from "./support/fake-pipeline.ts";
import { stand, until } from "./support/harness.ts";
import { PAGE } from "../service/job-index.ts";

const [on, browser] = await Promise.all([stand(), openBrowser()]);
after(async () => {
  await browser.close();
  await on.stop();
});
afterEach(() => Promise.all(browser.contexts().map((context) => context.close())));

/** The page of a new user. */
async function open(user: string) {
  const page = await newPage(browser);
  await page
    .context()
    .addCookies([{ name: "vp", value: (await on.user(user)).slice(3), url: on.url }]);
  page.on("pageerror", (error) => assert.fail(`the page failed: ${error.message}`));
  await page.goto(on.url);
  return { page, card: page.locator("article").first() };
}

const passes = (card: Locator, seconds: number) =>
  until(`it plays past ${seconds} s`, async () => (await positionIn(card)) > seconds);
const ask = <T>(card: Locator, question: (video: HTMLVideoElement) => T) =>
  card.locator(".player video").evaluate(question);
/** The result is 48 s long, and the previews here are shorter. */
const hasResult = (card: Locator) =>
  until("the result", () => ask(card, (video) => video.duration > 47 && video.readyState > 1));

/** Scripts cannot see the browser's own controls, but the accessibility tree has their timeline. */
async function hasControls(page: Page): Promise<boolean> {
  const session = await page.context().newCDPSession(page);
  const { nodes } = await session.send("Accessibility.getFullAXTree");
  await session.detach();
  return nodes.some(({ role }) => role?.value === "slider");
}

test("a video plays while its playlist grows, and continues with the result", async () => {
  const clip = await video(on, "holiday.mov", Date.now(), "anna");
  await clip.plan();
  const { page, card } = await open("anna");
  await card.getByText("0 of 24 segments done").waitFor();
  assert.equal(await card.locator("video").count(), 0);
  await clip.transcode(1);
  await passes(card, 1.5);
  const element = await card.locator(".player video").elementHandle();

  // The player waits at the end of the playlist, and reloads it meanwhile.
  for (let count = 0; count < 4; count++) await page.waitForRequest(/video\.m3u8$/);
  assert.ok((await positionIn(card)) > 1.5, "it has jumped back");
  await until("the controls with their spinner are hidden", async () => !(await hasControls(page)));
  await clip.transcode(20);
  await passes(card, 3);
  const played = await ask(card, ({ played }) => [played.length, Math.floor(played.start(0))]);
  assert.deepEqual(played, [1, 0], "it has skipped a part");
  await card.getByText("0:40 of 0:48 can be played so far.").waitFor();
  assert.deepEqual(await accessibilityFaults(page), []);

  const began = performance.now();
  const before = await positionIn(card);
  await clip.finish();
  await hasResult(card);
  const moved = (await positionIn(card)) - before;
  assert.ok(moved > -0.1 && moved < 0.1 + (performance.now() - began) / 1000, `${moved} s`);
  await passes(card, before + moved + 0.5);
  await card.getByText("Done.").waitFor();
  // A new element would end the full screen, and be silent again.
  assert.ok(await element!.evaluate((video) => video.isConnected));
  await ask(card, (video) => video.pause());
  await until("the controls are back", () => hasControls(page));
  await card.getByRole("button", { name: "Close player" }).click();
  await page.getByRole("button", { name: "Play holiday.mov" }).waitFor();
});

test("a long preview begins at its start, stays paused in HLS, and has its tracks", async () => {
  const clip = await video(on, "keynote.mkv", Date.now(), "bert", hls());
  await clip.plan();
  await clip.transcode(22);
  const { page, card } = await open("bert");
  await passes(card, 1);
  assert.ok((await ask(card, ({ played }) => played.start(0))) < 0.5);
  await ask(card, (video) => video.pause());
  const before = await positionIn(card);
  await clip.finish();
  await hasResult(card);
  const audio = page.waitForRequest(/hls-de\.m4s/);
  await card.getByLabel("Audio").selectOption("Deutsch");
  await audio;
  assert.ok(await ask(card, (video) => video.paused));
  assert.ok(Math.abs((await positionIn(card)) - before) < 0.2);

  await card.getByLabel("Subtitles").selectOption("Dansk");
  await ask(card, (video) => video.play());
  const shown = () =>
    ask(card, ({ textTracks }) => {
      const track = [...textTracks].find(({ mode }) => mode === "showing");
      return (track?.activeCues?.[0] as VTTCue | undefined)?.text;
    });
  assert.equal(await until("a subtitle", shown), "Hej");
  assert.deepEqual(await accessibilityFaults(page), []);
  await card.getByLabel("Subtitles").selectOption("Off");
  assert.equal(await shown(), undefined);
});

for (const [kind, made] of [
  ["mp4", () => undefined],
  ["hls", hls],
] as const)
  test(`${kind} plays and is shared before its captions exist, and then shows them`, async () => {
    const clip = await video(on, "talk.mov", Date.now(), `erik-${kind}`, withCaptions(made()));
    await clip.plan();
    await clip.ready();
    const { page, card } = await open(`erik-${kind}`);
    await card.getByText("The video is ready.").waitFor();
    await card.getByRole("button", { name: "Cancel captions" }).waitFor();
    const shared = page.waitForResponse((answer) => answer.url().endsWith("/share"));
    await card.getByRole("button", { name: /^Copy link/ }).click();
    const { share } = await (await shared).json();
    await card.getByRole("button", { name: "Play talk.mov" }).click();
    await passes(card, 1);
    // The player would close at the end of the video.
    await ask(card, (video) => (video.loop = true));
    assert.deepEqual(await accessibilityFaults(page), []);
    const element = await card.locator(".player video").elementHandle();

    const guest = await newPage(browser);
    await guest.goto(new URL(share.path, on.url).href);
    await guest.getByText("Shared until").waitFor();

    await clip.finish();
    const shown = (where = page) =>
      where.locator("video[controls]").evaluate(({ textTracks }: HTMLVideoElement) => {
        const track = [...textTracks].find(({ mode }) => mode === "showing");
        const cue = track?.activeCues?.[0] as VTTCue | undefined;
        return cue && `${track?.label}: ${cue.text}`;
      });
    assert.equal(await until("a caption", shown), "German (automatic): Hallo");
    assert.ok(await element!.evaluate((video) => video.isConnected), "playback was interrupted");
    await guest.locator("video[controls]").evaluate((video: HTMLVideoElement) => {
      video.muted = video.autoplay = true;
      video.play().catch(() => undefined);
    });
    assert.equal(
      await until("a caption for a guest", () => shown(guest)),
      "German (automatic): Hallo",
    );
  });

test("the player goes away when the video is transcoded again as a whole", async () => {
  const clip = await video(on, "odd.avi", Date.now(), "carl", plain("hologram"));
  await clip.plan();
  await clip.transcode(2);
  const { page, card } = await open("carl");
  await passes(card, 0.5);
  await clip.report({ progress: 0.25 });
  await card.getByText("25% processed").waitFor();
  assert.equal(await page.locator("video, .warning, .notice").count(), 0);

  // The page does not know this kind of output.
  await clip.finish();
  await card.getByRole("link", { name: "Download odd.avi" }).waitFor();
  assert.equal(await card.getByRole("button", { name: /^(Play|Close)/ }).count(), 0);
});

/** The elements for which the browser would draw frames all the time, or at each step of a job. */
const animatedElements = (page: Page) =>
  page.evaluate(() => {
    const endless = document
      .getAnimations()
      .map(({ effect }) => effect as KeyframeEffect)
      .filter((effect) => effect.getTiming().iterations === Infinity)
      .map(({ target }) => target);
    const gliding = [...document.querySelectorAll("main *")].filter(
      (element) => getComputedStyle(element).transitionDuration !== "0s",
    );
    const indeterminate = document.querySelectorAll("progress:indeterminate");
    return [...endless, ...gliding, ...indeterminate].map((element) => element?.outerHTML);
  });

test("nothing is animated while a job waits or runs", async () => {
  const clip = await video(on, "calm.mp4", Date.now(), "finn");
  const { page, card } = await open("finn");
  await card.getByText("Uploaded.").waitFor();
  assert.deepEqual(await animatedElements(page), []);
  await clip.plan();
  await card.getByText("0 of 24 segments done").waitFor();
  assert.deepEqual(await animatedElements(page), []);
  await clip.report({ progress: 0.25 });
  await card.getByText("25% processed").waitFor();
  assert.deepEqual(await animatedElements(page), []);
});

test("earlier videos come on request, and stay when the page reconnects", async () => {
  for (let at = 0; at <= PAGE; at++)
    await (await video(on, `${at}.mp4`, Date.now() - 60_000 * at, "dora")).fail("No video.");
  const { page, card } = await open("dora");
  const more = page.getByRole("button", { name: "Show earlier videos" });
  await more.waitFor();
  assert.equal(await page.locator("article").count(), PAGE);
  await more.click();
  await more.waitFor({ state: "detached" });
  await on.restart();
  await video(on, "new.mp4", Date.now(), "dora");
  await card.getByText("new.mp4").waitFor();
  assert.deepEqual([await page.locator("article").count(), await more.count()], [PAGE + 2, 0]);
});
