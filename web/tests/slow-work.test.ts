// Retries and deletions that take longer than a request may, or that a restart interrupts.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { keys } from "../service/storage/records.ts";
import { createApiClient } from "./support/api-client.ts";
import { closeJob, submitVideo } from "./support/fake-pipeline.ts";
import { buckets, startHarness, waitUntil } from "./support/harness.ts";

const harness = await startHarness();
after(() => harness.stop());
const { store } = harness;

async function failVideo(owner: string) {
  const { request } = createApiClient(harness.url, await harness.createUser(owner));
  const clip = await submitVideo(harness, "a.mp4", Date.now(), owner);
  await clip.fail("It has crashed.");
  return {
    id: clip.id,
    request,
    retry: async () => (await request("POST", `/api/jobs/${clip.id}/retry`)).body,
    countCopies: async () => (await store.list(buckets.uploads, `${owner}/retry-`)).length,
  };
}

test("a job has one open retry, however often that is asked for", async () => {
  const { retry, countCopies } = await failVideo("anna");
  const [first, ...others] = [...(await Promise.all([retry(), retry(), retry()])), await retry()];
  assert.deepEqual(others, [first, first, first]);
  assert.equal(await countCopies(), 1);

  await closeJob(harness, first.job, "failed");
  assert.notEqual((await retry()).job, first.job);
  assert.equal(await countCopies(), 2);
});

test("a long copy goes on after its response, and no instance begins another", async (t) => {
  const { id, retry, countCopies } = await failVideo("bert");
  const gate = Promise.withResolvers<void>();
  const copy = store.copy.bind(store);
  t.mock.method(store, "copy", (...args: Parameters<typeof copy>) =>
    gate.promise.then(() => copy(...args)),
  );

  await assert.rejects(harness.createServices().actions.retry("bert", id), {
    code: "retry-pending",
  });
  assert.partialDeepStrictEqual(await retry(), { code: "retry-pending", is_retryable: true });
  gate.resolve();
  assert.ok((await retry()).job);
  assert.equal(await countCopies(), 1);
});

test("a retry that was interrupted after its copy is continued", async (t) => {
  const { id, retry, countCopies } = await failVideo("carl");
  const { actions, index } = harness.createServices();
  t.mock.method(index, "register", () => Promise.reject(new Error("S3 does not answer")));
  await assert.rejects(actions.retry("carl", id), /does not answer/);
  assert.ok((await retry()).job);
  assert.equal(await countCopies(), 1);
});

test("a long deletion hides its job at once, and is completed after a restart", async (t) => {
  const { id, request } = await failVideo("dora");
  await harness.put(buckets.results, keys.segment(id, "000000000"), "video");
  const deleteAll = store.deleteAll.bind(store);
  t.mock.method(store, "deleteAll", (...args: Parameters<typeof deleteAll>) =>
    args[1] === keys.archive(id) ? new Promise(() => undefined) : deleteAll(...args),
  );

  await harness.createServices().actions.delete("dora", id);
  assert.equal((await request("GET", `/api/jobs/${id}`)).status, 404);
  const countLeft = async (bucket: string) =>
    (await store.list(bucket, "")).filter(({ key }) => key.includes(id)).length;
  assert.equal(await countLeft(buckets.results), 1);

  await harness.restart();
  await waitUntil("it is completed", async () => (await countLeft(buckets.cluster)) === 0);
  assert.equal(await countLeft(buckets.results), 0);
});

test("an interrupted deletion spares a later job with the same id", async () => {
  const { id, request } = await failVideo("emil");
  await harness.put(buckets.cluster, `web/deletions/${id}`, "1");
  await harness.createServices().actions.resumeDeletions();
  assert.equal((await request("GET", `/api/jobs/${id}`)).status, 200);
});
