// Live progress with real Redis servers.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { client } from "./support/api-client.ts";
import { video } from "./support/fake-pipeline.ts";
import { followsFeed, startRedis } from "./support/redis.ts";
import { FAKE_CLOCK, follow, stand, until } from "./support/harness.ts";
import { keys } from "../service/records.ts";

const redis = await startRedis();
const on = await stand({ ...redis.variables, ...FAKE_CLOCK });
const cookie = await on.user("anna");
const { ask } = client(on.url, cookie);
const clip = await video(on, "live.mp4", Date.now());
await clip.plan();
const page = await follow(on.url, cookie);
after(async () => {
  page.stop();
  await on.stop();
  await redis.stop();
});

const shows = (count: number) =>
  until(`${count} segments show`, () => page.jobs.get(clip.id)?.chunks?.indexOf("0") === count);

/** The list comes from the same cache as the live events. */
async function listedSegments(): Promise<number> {
  const { jobs } = (await ask("GET", "/api/jobs")).body;
  return jobs[0].chunks.indexOf("0");
}

async function showsThroughFeed(count: number): Promise<void> {
  await until("the service follows the feed", async () => {
    if (followsFeed(on)) return true;
    await on.advanceClock(500);
    return false;
  });
  // The service reads the jobs again when the feed begins. From then on it waits for the feed.
  assert.equal(await listedSegments(), count - 1);
  await clip.report({ chunks: "1".repeat(count).padEnd(24, "0") });
  await on.advanceClock(2000);
  assert.equal(await listedSegments(), count - 1, "the service polls although it has the feed");
  await redis.report(keys.result(clip.id));
  await shows(count);
}

test("segments show at once with their events, and without Redis after a second", async () => {
  await showsThroughFeed(1);
  await redis.killPrimary();
  await until("the service has lost the feed", () => !followsFeed(on));
  for (const count of [2, 3]) {
    await clip.report({ chunks: "1".repeat(count).padEnd(24, "0") });
    await on.advanceClock(1000);
    await shows(count);
  }
  redis.startPrimary();
  await showsThroughFeed(4);
});
