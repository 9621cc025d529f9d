// Choosing, dropping and resuming uploads.

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { appendFile, writeFile } from "node:fs/promises";
import path from "node:path";
import type { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import type { Page } from "playwright-core";
import {
  chooseFiles,
  findAccessibilityViolations,
  findCard,
  newPage,
  signIn,
} from "../support/browser.ts";
import { buckets, waitUntil } from "../support/harness.ts";
import { createUploadBarrier } from "../support/upload-barrier.ts";
import { browser, directory, dropFile, harness, openApp } from "./setup.ts";

const MIB = 1024 ** 2;
/** 80 MiB make ten parts. `make test-all` sends 5 GB instead. */
const LARGE_FILE_BYTES = (process.env["VP_TEST_FULL"] ? 5000 : 80) * MIB;

/** The hash of an uploaded file, as S3 has it. */
async function hashStoredFile(name: string): Promise<string> {
  const listed = await harness.store.list(buckets.uploads, "anna/");
  const Key = listed.find(({ key }) => key.endsWith(`/${name}`))?.key;
  const { Body } = await harness.s3.send(new GetObjectCommand({ Bucket: buckets.uploads, Key }));
  const hash = createHash("sha256");
  await pipeline(Body as Readable, hash);
  return hash.digest("hex");
}

const readUploadPercent = async (page: Page, name: string) =>
  Number(
    await page
      .getByRole("progressbar", { name: `Upload of ${name}` })
      .getAttribute("aria-valuenow"),
  );

const waitForUploadPercent = (page: Page, name: string, percent: number) =>
  waitUntil(
    `${name} is at ${percent}%`,
    async () => (await readUploadPercent(page, name)) >= percent,
  );

test("a large file arrives unchanged although network, service, session and tab end", async () => {
  const file = path.join(directory, "large.mp4");
  const expected = createHash("sha256");
  const block = randomBytes(MIB);
  for (let index = 0; index < LARGE_FILE_BYTES; index += MIB) {
    block.writeDoubleBE(index);
    expected.update(block);
    await appendFile(file, block);
  }

  const page = await openApp();
  const upload = findCard(page, "large.mp4");
  const barrier = await createUploadBarrier(page, LARGE_FILE_BYTES);
  await chooseFiles(page, file);
  barrier.moveTo(10);
  await barrier.waitUntilReached();

  await page.context().setOffline(true);
  barrier.moveTo(20);
  await upload.getByText("Waiting for the network.").waitFor();
  await page.context().setOffline(false);
  await barrier.waitUntilReached();

  harness.signal("SIGKILL");
  const refused = page.waitForEvent("requestfailed", (request) => request.url().endsWith("/parts"));
  barrier.moveTo(40);
  await refused;
  await harness.restart();
  barrier.moveTo(50);
  await barrier.waitUntilReached();
  await waitForUploadPercent(page, "large.mp4", 10);

  await page.context().clearCookies();
  barrier.moveTo(60);
  const name = page.getByLabel("User name");
  await name.waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);
  assert.equal(await name.inputValue(), "anna");

  await signIn(page, "anna", "wrong");
  await page.getByText("User name or password is wrong.").waitFor();
  await signIn(page, "anna", "anna");
  barrier.moveTo(90);
  await barrier.waitUntilReached();

  await page.reload();
  await upload.getByText(/Interrupted\. \d+% uploaded/).waitFor();
  assert.equal(
    await readUploadPercent(page, "large.mp4"),
    90,
    "the parts that had arrived are kept",
  );

  barrier.moveTo(100);
  await chooseFiles(page, file);
  await upload.getByText("The video is being read").waitFor();
  assert.equal(await hashStoredFile("large.mp4"), expected.digest("hex"));
});

/** A reload aborts pending writes to IndexedDB. A read ends only after them. */
async function reloadWhenSaved(page: Page): Promise<void> {
  await page.evaluate(async () => {
    const opening = indexedDB.open("vp");
    await new Promise((resolve) => (opening.onsuccess = resolve));
    const counting = opening.result.transaction("uploads").objectStore("uploads").count();
    await new Promise((resolve) => (counting.onsuccess = resolve));
  });
  await page.reload();
}

test("with file handles, an upload continues by itself after a reload", async () => {
  const page = await openApp();
  // The browser's private file system gives the same handles as its dialog.
  await page.evaluate(async () => {
    const root = await navigator.storage.getDirectory();
    const handle = await root.getFileHandle("again.mp4", { create: true });
    const writer = await handle.createWritable();
    for (let index = 0; index < 32; index++) {
      await writer.write(new Uint8Array(1024 ** 2).fill(index));
    }
    await writer.close();
    window.showOpenFilePicker = async () => [handle];
  });
  const barrier = await createUploadBarrier(page, 32 * MIB);
  await page.getByRole("button", { name: "Choose videos" }).click();
  barrier.moveTo(25);
  await barrier.waitUntilReached();
  await page.getByRole("button", { name: "Pause again.mp4" }).click();
  await reloadWhenSaved(page);
  await findCard(page, "again.mp4").getByText("Paused. 25% uploaded").waitFor();

  await page.getByRole("button", { name: "Resume again.mp4" }).click();
  barrier.moveTo(50);
  await barrier.waitUntilReached();
  await reloadWhenSaved(page);
  barrier.moveTo(100);
  await findCard(page, "again.mp4").getByText("The video is being read").waitFor();
  const expected = createHash("sha256");
  for (let index = 0; index < 32; index++) expected.update(new Uint8Array(MIB).fill(index));
  assert.equal(await hashStoredFile("again.mp4"), expected.digest("hex"));
});

test("files that are not videos are refused, and the others are uploaded", async () => {
  const files = {
    "report.pdf": "%PDF",
    "empty.mp4": "",
    "Ünï 🎬 (1).mp4": "not really a video",
    [`${"long".repeat(60)}.mkv`]: "x",
  };
  for (const [name, content] of Object.entries(files)) {
    await writeFile(path.join(directory, name), content);
  }

  const page = await openApp();
  await chooseFiles(page, ...Object.keys(files).map((name) => path.join(directory, name)));
  const alert = page.getByRole("alert");
  await alert.getByText('"report.pdf" is not a video.').waitFor();
  await alert.getByText('"empty.mp4" is empty. Check the file and choose it again.').waitFor();
  for (const name of Object.keys(files).slice(2)) {
    await findCard(page, name).getByText("The video is being read").waitFor();
  }
  assert.deepEqual(await findAccessibilityViolations(page), []);
});

test("a file that is dropped before the web app knows the recipes is uploaded", async () => {
  const page = await newPage(browser);
  const isDropped = Promise.withResolvers<void>();
  await page.route("**/api/recipes", async (route) => {
    await isDropped.promise;
    await route.continue();
  });
  await openApp(page);
  await dropFile(page, "dropped.mp4");
  isDropped.resolve();
  await findCard(page, "dropped.mp4").getByText("The video is being read").waitFor();
});

test("an upload waits while its user has too many open jobs", async () => {
  const page = await openApp();
  const json = { code: "too-many-jobs", error: "Wait until one is done." };
  await page.route("**/api/uploads", (route) => route.fulfill({ status: 429, json }));
  const refused = page.waitForResponse("**/api/uploads");
  await dropFile(page, "later.mp4");
  await refused;
  await findCard(page, "later.mp4").getByText("waiting for the files before it").waitFor();
  await page.unroute("**/api/uploads");
  await findCard(page, "later.mp4").getByText("The video is being read").waitFor();
});
