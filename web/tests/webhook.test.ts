// Webhooks, against a real S3 server.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { createServer } from "node:http";
import type { IncomingHttpHeaders } from "node:http";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { client } from "./support/api-client.ts";
import { video } from "./support/fake-pipeline.ts";
import { buckets, follow, freePort, stand, until } from "./support/harness.ts";
import type { Job } from "../service/schema.ts";
import { Webhook } from "../service/webhook.ts";

const on = await stand();
after(() => on.stop());
const cookie = await on.user("anna");
const { ask } = client(on.url, cookie);
const listed = async (id: string): Promise<Job> => (await ask("GET", `/api/jobs/${id}`)).body;

test("two instances report a job's end once, signed, and again after a failure", async () => {
  const clip = await video(on, "news.mp4", Date.now(), "anna");
  await clip.finish();
  const job = (await ask("GET", `/api/jobs/${clip.id}`)).body as Job;
  const got: { headers: IncomingHttpHeaders; body: string }[] = [];
  let answerStatus = 500;
  const receiver = createServer(async (request, answer) => {
    got.push({ headers: request.headers, body: await text(request) });
    answer.writeHead(answerStatus).end();
  });
  const port = await freePort();
  await new Promise<void>((done) => receiver.listen(port, "127.0.0.1", done));
  const key = Buffer.alloc(24, 7);
  const settings = {
    url: `http://localhost:${port}/hook`,
    secret: `whsec_${key.toString("base64")}`,
    allow_private: true,
  };
  const pass = (more = {}) =>
    Promise.all(
      [1, 2].map(() =>
        new Webhook(on.store, buckets.results).deliver(job, { ...settings, ...more }),
      ),
    );
  const endPause = () =>
    on.put(
      buckets.results,
      `jobs/${clip.id}/webhook.json`,
      JSON.stringify({ attempts: 1, next_unix_ms: 0 }),
    );
  try {
    await pass();
    await pass();
    assert.equal(got.length, 1, "the next attempt comes after a pause");
    await endPause();
    await pass({ allow_private: false });
    assert.equal(got.length, 1, "a private address is refused");
    await endPause();
    answerStatus = 204;
    await pass();
    await pass();
    assert.equal(got.length, 2);
  } finally {
    receiver.close();
  }
  const { headers, body } = got[1]!;
  const signed = `${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${body}`;
  assert.equal(
    headers["webhook-signature"],
    `v1,${createHmac("sha256", key).update(signed).digest("base64")}`,
  );
  assert.ok(Math.abs(Number(headers["webhook-timestamp"]) - Date.now() / 1000) < 60);
  assert.deepEqual([JSON.parse(body).type, JSON.parse(body).data.file], ["job.done", "news.mp4"]);
});

test("API, live events and webhook have the reason of a stall, and a warning", async () => {
  const clip = await video(on, "cut.mkv", Date.now(), "anna");
  const got: string[] = [];
  const receiver = createServer(async (request, answer) => {
    const { type, data } = JSON.parse(await text(request));
    if (data.job === clip.id) got.push(`${request.headers["webhook-id"]} ${type} ${data.reason}`);
    answer.writeHead(204).end();
  });
  const port = await freePort();
  await new Promise<void>((done) => receiver.listen(port, "127.0.0.1", done));
  const settings = { url: `http://127.0.0.1:${port}/`, secret: "whsec_AAAA", allow_private: true };
  const page = await follow(on.url, cookie);
  const shows = async (state: string, reason: string | null) => {
    await until(`${state}: ${reason}`, () => {
      const live = page.jobs.get(clip.id);
      return live?.state === state && live.reason === reason;
    });
    const job = await listed(clip.id);
    assert.deepEqual([job.state, job.reason], [state, reason]);
    // Each time as a service that has just started.
    await on.parts().outbox.pass(settings);
  };
  try {
    // It has no plan yet.
    await clip.stall("No worker runs.");
    await shows("processing", "No worker runs.");
    await clip.plan();
    await shows("processing", null);
    await clip.stall("No worker runs again.");
    await shows("processing", "No worker runs again.");
    await clip.finish("The file is cut off.");
    await shows("done", "The file is cut off.");
  } finally {
    page.stop();
    receiver.close();
  }
  assert.deepEqual(got, [
    `${clip.id}-stalled job.stalled No worker runs.`,
    `${clip.id} job.done The file is cut off.`,
  ]);
});

test("a service that starts reports the jobs that ended while none was running", async (t) => {
  const got: string[] = [];
  const receiver = createServer(async (request, answer) => {
    got.push(JSON.parse(await text(request)).data.file);
    answer.writeHead(204).end();
  });
  const port = await freePort();
  await new Promise<void>((done) => receiver.listen(port, "127.0.0.1", done));
  t.after(() => receiver.close());
  const secret = `whsec_${"A".repeat(32)}`;
  const webhook = { url: `http://127.0.0.1:${port}/`, secret, allow_private: true };
  const slow = await video(on, "slow.mp4", Date.now() - 3600_000, "anna");
  await (await video(on, "newer.mp4", Date.now(), "anna")).fail("It is not a video.");
  await on.parts().outbox.pass(webhook);
  await slow.finish();
  await (await video(on, "short.mp4", Date.now(), "anna")).fail("It is not a video.");
  await on.put(buckets.cluster, "web/settings.json", JSON.stringify({ webhook }));
  await on.restart();
  await until("all messages", () => got.length >= 3);
  assert.deepEqual(got.sort(), ["newer.mp4", "short.mp4", "slow.mp4"]);
});
