// Limits on speed and CPU time. They hold only on a machine that does nothing else, so `make bench`
// runs them and `make test` does not.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { TestContext } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import type { Browser } from "playwright-core";
import { newPage, openBrowser, positionIn, signIn } from "./support/browser.ts";
import { video } from "./support/fake-pipeline.ts";
import { followsFeed, startRedis } from "./support/redis.ts";
import { buckets, follow, stand, until } from "./support/harness.ts";
import { status } from "./support/cluster-status.ts";
import { keys } from "../service/records.ts";

const MEASURED_SECONDS = 8;

const on = await stand();
after(() => on.stop());

async function within(t: TestContext, limitMs: number, what: string, condition: () => unknown) {
  const began = performance.now();
  await until(what, condition);
  const ms = Math.round(performance.now() - began);
  t.diagnostic(`${what}: ${ms} ms`);
  assert.ok(ms < limitMs, `${what}: the limit is ${limitMs} ms`);
}

/** The CPU time of all processes of the browser. */
async function cpuSeconds(browser: Browser): Promise<number> {
  const session = await browser.newBrowserCDPSession();
  const { processInfo } = await session.send("SystemInfo.getProcessInfo");
  await session.detach();
  return processInfo.reduce((sum, { cpuTime }) => sum + cpuTime, 0);
}

test("an open web app learns of changes soon, with and without Redis", async (t) => {
  const redis = await startRedis();
  t.after(redis.stop);
  await on.restart(redis.variables);
  t.after(() => on.restart());
  await until("the feed", () => followsFeed(on));
  const clip = await video(on, "live.mp4", Date.now(), "anna");
  await clip.plan();
  const page = await follow(on.url, await on.user("anna"));
  t.after(page.stop);
  const shown = () => page.jobs.get(clip.id)?.chunks?.indexOf("0");

  await clip.transcode(1);
  await redis.report(keys.result(clip.id));
  await within(t, 1000, "a segment with Redis", () => shown() === 1);
  await redis.killPrimary();
  await clip.transcode(2);
  await within(t, 5000, "a segment while Redis fails", () => shown() === 2);
  await clip.transcode(3);
  await within(t, 1500, "a segment without Redis", () => shown() === 3);
  await on.put(buckets.cluster, "status.json", JSON.stringify(status(Date.now())));
  await within(t, 2000, "the cluster's status", () => page.last["cluster"]);
});

test("the web app in a browser", async (t) => {
  const browser = await openBrowser();
  t.after(() => browser.close());
  await on.user("bert");
  const clip = await video(on, "holiday.mov", Date.now(), "bert");
  const page = await newPage(browser);
  await page.goto(on.url);
  await signIn(page, "bert", "bert");
  const card = page.locator("article[data-job]");
  await card.waitFor();
  // Chromium has work of its own after it starts.
  await pause(5000);

  const isCheap = (
    when: string,
    maxPercent: number,
    eachSecond?: (second: number) => Promise<unknown>,
  ) =>
    t.test(`needs little CPU time ${when}`, async (t) => {
      const before = await cpuSeconds(browser);
      for (let second = 1; second <= MEASURED_SECONDS; second++)
        await Promise.all([pause(1000), eachSecond?.(second)]);
      const percent = (100 * ((await cpuSeconds(browser)) - before)) / MEASURED_SECONDS;
      t.diagnostic(`${percent.toFixed(1)} % of a core`);
      assert.ok(percent < maxPercent);
    });

  await isCheap("while a job waits", 5);
  await clip.plan();
  await isCheap("while a job runs", 5, (second) =>
    clip.report({ chunks: "1".repeat(second).padEnd(24, "0") }),
  );
  await clip.transcode(1);
  await until("the preview plays", async () => (await positionIn(card)) > 1.5);
  await t.test("reloads a growing playlist often", async (t) => {
    // The playlist's target duration is 10 s. With it, hls.js would wait for up to 5 s each time.
    let reloads = 0;
    page.on("request", (request) => request.url().endsWith("video.m3u8") && reloads++);
    await within(t, 12_000, "four reloads", () => reloads >= 4);
  });
  // The player still reloads two playlists a second.
  await isCheap("while the player waits for a segment", 10);
});
