// Webhooks, against a real S3 server.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { createServer } from "node:http";
import type { IncomingHttpHeaders } from "node:http";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import type { TestContext } from "node:test";
import { keys } from "../service/storage/records.ts";
import type { Job, JobMessage, StreamMessage } from "../service/model/schema.ts";
import { isStalled, Webhook } from "../service/jobs/webhook.ts";
import { createApiClient } from "./support/api-client.ts";
import { submitBroadcast } from "./support/fake-broadcast.ts";
import { submitVideo } from "./support/fake-pipeline.ts";
import { buckets, findFreePort, followEvents, startHarness, waitUntil } from "./support/harness.ts";

const harness = await startHarness();
after(() => harness.stop());
const cookie = await harness.createUser("anna");
const { request } = createApiClient(harness.url, cookie);
const fetchJob = async (id: string): Promise<Job> => (await request("GET", `/api/jobs/${id}`)).body;

test("two instances report a job's end once, signed, and again after a failure", async () => {
  const clip = await submitVideo(harness, "news.mp4", Date.now(), "anna");
  await clip.finish();
  const job = (await request("GET", `/api/jobs/${clip.id}`)).body as Job;
  const received: { headers: IncomingHttpHeaders; body: string }[] = [];
  let responseStatus = 500;
  const receiver = createServer(async (request, response) => {
    received.push({ headers: request.headers, body: await text(request) });
    response.writeHead(responseStatus).end();
  });
  const port = await findFreePort();
  await new Promise<void>((resolve) => receiver.listen(port, "127.0.0.1", resolve));
  const key = Buffer.alloc(24, 7);
  const settings = {
    url: `http://localhost:${port}/hook`,
    secret: `whsec_${key.toString("base64")}`,
    allow_private: true,
  };

  const deliverFromTwoInstances = (overrides = {}) =>
    Promise.all(
      [1, 2].map(() =>
        new Webhook(harness.store, buckets.results).deliver(job, { ...settings, ...overrides }),
      ),
    );

  const makeRetryDue = () =>
    harness.put(
      buckets.results,
      `jobs/${clip.id}/webhook.json`,
      JSON.stringify({ attempts: 1, next_unix_ms: 0 }),
    );

  try {
    await deliverFromTwoInstances();
    await deliverFromTwoInstances();
    assert.equal(received.length, 1, "the next attempt comes after a pause");
    await makeRetryDue();
    await deliverFromTwoInstances({ allow_private: false });
    assert.equal(received.length, 1, "a private address is refused");
    await makeRetryDue();
    responseStatus = 204;
    await deliverFromTwoInstances();
    await deliverFromTwoInstances();
    assert.equal(received.length, 2);
  } finally {
    receiver.close();
  }

  const { headers, body } = received[1]!;
  const signed = `${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${body}`;
  assert.equal(
    headers["webhook-signature"],
    `v1,${createHmac("sha256", key).update(signed).digest("base64")}`,
  );
  assert.ok(Math.abs(Number(headers["webhook-timestamp"]) - Date.now() / 1000) < 60);
  assert.deepEqual([JSON.parse(body).type, JSON.parse(body).data.file], ["job.done", "news.mp4"]);
  assert.equal(JSON.parse(body).data.cpu_s, 200);
});

test("API, live events and webhook have the reason of a stall, and a warning", async () => {
  const clip = await submitVideo(harness, "cut.mkv", Date.now(), "anna");
  const received: string[] = [];
  const receiver = createServer(async (request, response) => {
    const { type, data } = JSON.parse(await text(request));
    if (data.job === clip.id) {
      received.push(`${request.headers["webhook-id"]} ${type} ${data.reason}`);
    }
    response.writeHead(204).end();
  });
  const port = await findFreePort();
  await new Promise<void>((resolve) => receiver.listen(port, "127.0.0.1", resolve));
  const settings = { url: `http://127.0.0.1:${port}/`, secret: "whsec_AAAA", allow_private: true };
  const events = await followEvents(harness.url, cookie);

  const assertReported = async (state: string, reason: string | null) => {
    await waitUntil(`${state}: ${reason}`, () => {
      const live = events.jobs.get(clip.id);
      return live?.state === state && live.reason === reason;
    });
    const job = await fetchJob(clip.id);
    assert.deepEqual([job.state, job.reason], [state, reason]);
    // New components each time behave like a service that has just started.
    await harness.createServices().outbox.deliverDue(settings);
  };

  try {
    // A cold start must not use up the only message about a stall.
    await clip.report({ reason: "Waiting for a worker to start.", reason_code: "no_worker" });
    await assertReported("processing", "Waiting for a worker to start.");
    // It has no plan yet.
    await clip.stall("No worker runs.");
    await assertReported("processing", "No worker runs.");
    await clip.plan();
    await assertReported("processing", null);
    await clip.stall("No worker runs again.");
    await assertReported("processing", "No worker runs again.");
    await clip.finish("The file is cut off.");
    await assertReported("done", "The file is cut off.");
  } finally {
    events.stop();
    receiver.close();
  }

  const id = `${clip.id}-${(await fetchJob(clip.id)).submitted_unix_ms}`;
  assert.deepEqual(received, [
    `${id}-stalled job.stalled No worker runs.`,
    `${id} job.done The file is cut off.`,
  ]);
});

test("a fault is a stall at once, and an ordinary wait only in an old job", () => {
  const cases = [
    ["no_worker", 1, false],
    ["queued", 1, false],
    ["unplanned", 1, false],
    ["no_worker", 16, true],
    ["failing", 0, true],
    ["bug", 0, true],
    [null, 16, false],
  ] as const;
  for (const [reason_code, ageMinutes, expected] of cases) {
    const submitted_unix_ms = Date.now() - ageMinutes * 60_000;
    const job: Partial<Job> = { state: "processing", reason: "Why.", outputs: [] };
    const actual = isStalled({ ...job, reason_code, submitted_unix_ms } as Job);
    assert.equal(actual, expected, `${reason_code} after ${ageMinutes} min`);
  }
});

test("a service that starts reports the jobs that ended while none was running", async (t) => {
  const received: string[] = [];
  const receiver = createServer(async (request, response) => {
    received.push(JSON.parse(await text(request)).data.file);
    response.writeHead(204).end();
  });
  const port = await findFreePort();
  await new Promise<void>((resolve) => receiver.listen(port, "127.0.0.1", resolve));
  t.after(() => receiver.close());
  const secret = `whsec_${"A".repeat(32)}`;
  const webhook = { url: `http://127.0.0.1:${port}/`, secret, allow_private: true };
  const slow = await submitVideo(harness, "slow.mp4", Date.now() - 3600_000, "anna");
  await (await submitVideo(harness, "newer.mp4", Date.now(), "anna")).fail("It is not a video.");
  await harness.createServices().outbox.deliverDue(webhook);
  await slow.finish();
  await (await submitVideo(harness, "short.mp4", Date.now(), "anna")).fail("It is not a video.");
  await harness.put(buckets.cluster, "web/settings.json", JSON.stringify({ webhook }));
  await harness.restart();
  await waitUntil("all messages", () => received.length >= 3);
  assert.deepEqual(received.sort(), ["newer.mp4", "short.mp4", "slow.mp4"]);
});

/** Returns a function that delivers what is due for a job, and returns its new messages. */
async function startReceiver(t: TestContext) {
  const received: (JobMessage | StreamMessage)[] = [];
  const receiver = createServer(async (request, response) => {
    received.push(JSON.parse(await text(request)));
    response.writeHead(204).end();
  });
  const port = await findFreePort();
  await new Promise<void>((resolve) => receiver.listen(port, "127.0.0.1", resolve));
  t.after(() => receiver.close());

  // The service must not deliver these messages to the receiver of an earlier test.
  await harness.put(buckets.cluster, keys.SETTINGS, "{}");
  await harness.restart();
  const settings = { url: `http://127.0.0.1:${port}/`, secret: "whsec_AAAA", allow_private: true };
  return async (id: string) => {
    await new Webhook(harness.store, buckets.results).deliver(await fetchJob(id), settings);
    return received.splice(0);
  };
}

test("a message has the job's metadata, codes and warnings, and not its link", async (t) => {
  const deliver = await startReceiver(t);
  const warnings = [{ code: "truncated" as const, message: "The file is cut off." }];
  for (const [reason_code, is_retryable] of [
    ["bad_input", false],
    ["unavailable", true],
  ] as const) {
    const clip = await submitVideo(harness, "a.mp4", Date.now(), "anna");
    await harness.store.update<object>(buckets.results, keys.submitted(clip.id), (old) => ({
      ...old,
      metadata: { id: "42" },
    }));
    await clip.finish("Why.", { state: "failed", reason_code, warnings });
    await request("POST", `/api/jobs/${clip.id}/share`);

    const messages = await deliver(clip.id);
    const data = { reason_code, is_retryable, warnings, metadata: { id: "42" } };
    assert.partialDeepStrictEqual(messages, [{ type: "job.failed", data }]);
    assert.doesNotMatch(JSON.stringify(messages), /watch/);
  }
});

test("a stream's start is announced once it plays, and its end before its job's", async (t) => {
  const deliver = await startReceiver(t);
  const listTypes = async (id: string) => (await deliver(id)).map(({ type }) => type);
  const broadcast = await submitBroadcast(harness, "Webinar", "anna");
  await broadcast.plan();
  assert.deepEqual(await listTypes(broadcast.id), []);

  await broadcast.storeSegment(0);
  const data = { stream: "0123456789ab", name: "Webinar", owner: "anna", job: broadcast.id };
  assert.partialDeepStrictEqual(await deliver(broadcast.id), [{ type: "stream.started", data }]);
  assert.deepEqual(await listTypes(broadcast.id), []);

  await broadcast.close();
  assert.deepEqual(await listTypes(broadcast.id), ["stream.ended", "job.done"]);
});
