// What vpctl writes about a job, the web API reads, and the reverse.

import assert from "node:assert/strict";
import { truncate, writeFile } from "node:fs/promises";
import path from "node:path";
import { after, test } from "node:test";
import { CopyObjectCommand, CreateMultipartUploadCommand, S3Client } from "@aws-sdk/client-s3";
import { keys } from "../service/storage/records.ts";
import type { Job } from "../service/model/schema.ts";
import { createApiClient } from "./support/api-client.ts";
import { closeJob } from "./support/fake-pipeline.ts";
import { buckets, startHarness } from "./support/harness.ts";

const NAME = "会議 100%+1.mp4";
const CONTENT = new Uint8Array(7);

const harness = await startHarness();
after(() => harness.stop());
const { request, sendPart } = createApiClient(harness.url, await harness.createUser("anna"));

async function runVpctl(...args: string[]) {
  const { stdout, stderr } = await harness.vpctl("-o", "json", ...args);
  return { output: JSON.parse(stdout), stderr };
}

interface Client {
  name: string;
  submit(): Promise<string>;
  /** Returns the id of the job that a retry makes. */
  change(action: "cancel" | "retry" | "delete", id: string): Promise<string>;
  read(id: string): Promise<Job | undefined>;
}

const vpctl: Client = {
  name: "vpctl",
  async submit() {
    const file = path.join(harness.s3Directory, "..", NAME);
    await writeFile(file, CONTENT);
    const { output } = await runVpctl("submit", file, "--owner=anna", "--recipe=hls", "--end=5");
    return output[0].job;
  },
  change: async (action, id) => (await runVpctl("jobs", action, id)).output.job,
  read: async (id) => (await runVpctl("jobs", "list")).output.find(({ job }: Job) => job === id),
};

const web: Client = {
  name: "the web app",
  async submit() {
    const file = { name: NAME, bytes: CONTENT.length, recipe: "hls", edits: { end_s: 5 } };
    const { upload } = (await request("POST", "/api/uploads", { ...file, multipart: true })).body;
    await sendPart(upload, 1, CONTENT);
    return (await request("POST", `/api/uploads/${upload}/complete`)).body.job;
  },
  async change(action, id) {
    const { status, body } =
      action === "delete"
        ? await request("DELETE", `/api/jobs/${id}`)
        : await request("POST", `/api/jobs/${id}/${action}`);
    assert.equal(status, 200, body.code);
    return body.job;
  },
  async read(id) {
    const { status, body } = await request("GET", `/api/jobs/${id}`);
    return status === 404 ? undefined : body;
  },
};

async function listAllKeys(): Promise<string[]> {
  const uploads = await harness.store.list(buckets.uploads, "");
  const results = await harness.store.list(buckets.results, "");
  return [...uploads, ...results].map(({ key }) => key);
}

async function assertJob(reader: Client, id: string, fields: Partial<Job>) {
  const submission = { owner: "anna", file: NAME, bytes: 7, recipe: "hls", edits: { end_s: 5 } };
  const job = await reader.read(id);
  assert.deepEqual(job, { ...job, ...submission, ...fields });
}

for (const [writer, reader] of [
  [vpctl, web],
  [web, vpctl],
] as const) {
  test(`${reader.name} reads what ${writer.name} submits, cancels, retries, deletes`, async () => {
    const keysBefore = await listAllKeys();
    const id = await writer.submit();
    await assertJob(reader, id, { state: "uploaded", cancel_requested: false });

    await writer.change("cancel", id);
    await assertJob(reader, id, { cancel_requested: true });
    await closeJob(harness, id, "cancelled");
    await assertJob(reader, id, { state: "cancelled", cancel_requested: false });

    const retry = await writer.change("retry", id);
    await writer.change("delete", id);
    assert.equal(await reader.read(id), undefined);
    await assertJob(reader, retry, { state: "uploaded" });

    await harness.put(buckets.results, keys.output(retry, "unlisted.mp4"), "123");
    await closeJob(harness, retry, "failed");
    await reader.change("delete", retry);
    const remaining = (await listAllKeys()).filter((key) => !keysBefore.includes(key));
    assert.match(remaining.join(), new RegExp(`^deleted-retries/anna/\\d+-${retry}-10$`));
  });

  for (const record of ["submitted", "plan", "result", "closed"] as const) {
    test(`a damaged ${record}.json is named, and ${writer.name} deletes its job`, async () => {
      const other = await web.submit();
      await closeJob(harness, other, "done");
      const foreign = await harness.store.read(buckets.results, keys[record](other));
      const keysBefore = await listAllKeys();

      for (const content of ["{", '{"state":"done","outputs":7}', foreign ?? "null"]) {
        const id = await web.submit();
        const key = keys[record](id);
        await harness.put(buckets.results, key, content);

        const state = record === "closed" ? "failed" : "uploaded";
        await assertJob(web, id, { state, reason: `The record ${key} is damaged.` });
        await assertJob(vpctl, id, { state });
        await assertJob(reader, other, { state: "done" });
        assert.ok((await runVpctl("jobs", "list")).stderr.includes(`${key} is damaged`));
        assert.equal((await request("GET", "/api/jobs")).body.jobs[0].job, id);

        if (writer === web && record !== "closed") {
          await web.change("cancel", id);
          await closeJob(harness, id, "cancelled");
        }
        await writer.change("delete", id);
        assert.deepEqual(await listAllKeys(), keysBefore);
      }
    });
  }
}

test("the local S3 server refuses a single copy above 5 GB, as S3 does", async () => {
  await harness.put(buckets.cluster, "large", "");
  await truncate(path.join(harness.s3Directory, buckets.cluster, "large"), 5 * 1024 ** 3 + 1);
  const copy = { Bucket: buckets.cluster, Key: "copy", CopySource: `${buckets.cluster}/large` };
  await assert.rejects(harness.s3.send(new CopyObjectCommand(copy)), { name: "InvalidRequest" });
});

test("a copy in parts keeps the content type", async (t) => {
  // S3 is replaced by its response to HEAD, because copying 6 GB would take long.
  const head = { ContentLength: 6e9, ContentType: "video/mp4" };
  const send = t.mock.method(S3Client.prototype, "send", async () => head);
  await harness.store.copy(
    { bucket: buckets.uploads, key: "large" },
    { bucket: buckets.uploads, key: "copy" },
  );

  const commands = send.mock.calls.map((call): unknown => call.arguments[0]);
  const creation = commands.find((command) => command instanceof CreateMultipartUploadCommand);
  assert.equal(creation?.input.ContentType, "video/mp4");
});
