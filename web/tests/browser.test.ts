// The page in a real browser, against the service and a real S3 server.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { appendFile, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import type { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { after, afterEach, test } from "node:test";
import { GetObjectCommand } from "@aws-sdk/client-s3";
// @ts-expect-error It has no types.
import { Provider } from "oidc-provider";
import {
  accessibilityFaults,
  choose,
  DESKTOP,
  newPage,
  openBrowser,
  PHONE,
  signIn,
  startIn,
} from "./support/browser.ts";
import type { Page } from "playwright-core";
import { hls, plain, audio, thumbnails, video } from "./support/fake-pipeline.ts";
import { buckets, freePort, stand, until } from "./support/harness.ts";
import { scaling, status } from "./support/cluster-status.ts";
import { uploadBarrier } from "./support/upload-barrier.ts";
import type { Status } from "../service/cluster.ts";

const MIB = 1024 ** 2;
/** These are ten parts. `make test-all` sends 5 GB. */
const LARGE = (process.env["VP_TEST_FULL"] ? 5000 : 80) * MIB;

const directory = await mkdtemp(path.join(tmpdir(), "vp-browser-"));
const [on, browser] = await Promise.all([stand(), openBrowser()]);
const cookie = await on.user("anna");
after(async () => {
  await browser.close();
  await on.stop();
  await rm(directory, { recursive: true });
});
afterEach(async () => {
  await Promise.all(browser.contexts().map((context) => context.close()));
});

/** A page that reports its own errors as failures of the test. */
async function open(prepared?: Page): Promise<Page> {
  const page = prepared ?? (await newPage(browser));
  await page.context().addCookies([{ name: "vp", value: cookie.slice(3), url: on.url }]);
  page.on("pageerror", (error) => assert.fail(`the page failed: ${error.message}`));
  await page.goto(on.url);
  return page;
}

/** As a browser does it: a drop comes only where the page accepted what is above it. */
const dropFile = (page: Page, name: string) =>
  page.waitForFunction((name) => {
    const dataTransfer = new DataTransfer();
    dataTransfer.items.add(new File(["a video"], name, { type: "video/mp4" }));
    const isAccepted = (type: string) =>
      !document.body.dispatchEvent(
        new DragEvent(type, { dataTransfer, bubbles: true, cancelable: true }),
      );
    return isAccepted("dragover") && isAccepted("drop");
  }, name);

const card = (page: Page, name: string) =>
  page.locator("article", { has: page.getByRole("heading", { name, exact: true }) });

/** The hash of an uploaded file, as S3 has it. */
async function storedHash(name: string): Promise<string> {
  const listed = await on.store.list(buckets.uploads, "anna/");
  const Key = listed.find(({ key }) => key.endsWith(`/${name}`))?.key;
  const { Body } = await on.s3.send(new GetObjectCommand({ Bucket: buckets.uploads, Key }));
  const hash = createHash("sha256");
  await pipeline(Body as Readable, hash);
  return hash.digest("hex");
}

const percent = async (page: Page, name: string) =>
  Number(
    await page
      .getByRole("progressbar", { name: `Upload of ${name}` })
      .getAttribute("aria-valuenow"),
  );
const reaches = (page: Page, name: string, wanted: number) =>
  until(`${name} is at ${wanted}%`, async () => (await percent(page, name)) >= wanted);

/** The time of writing is ahead, so that the status does not become outdated during a test. */
function writeStatus(base: Status, changes: Partial<Status> = {}) {
  const record = { ...base, written_unix_ms: Date.now() + 3600_000, ...changes };
  return on.put(buckets.cluster, "status.json", JSON.stringify(record));
}

test("a large file arrives unchanged although network, service, session and tab end", async () => {
  const file = path.join(directory, "large.mp4");
  const wanted = createHash("sha256");
  const block = randomBytes(MIB);
  for (let at = 0; at < LARGE; at += MIB) {
    block.writeDoubleBE(at);
    wanted.update(block);
    await appendFile(file, block);
  }
  const page = await open();
  const upload = card(page, "large.mp4");
  const barrier = await uploadBarrier(page, LARGE);
  await choose(page, file);
  barrier.moveTo(10);
  await barrier.reached();

  await page.context().setOffline(true);
  barrier.moveTo(20);
  await upload.getByText("Waiting for the network.").waitFor();
  await page.context().setOffline(false);
  await barrier.reached();

  on.signal("SIGKILL");
  const refused = page.waitForEvent("requestfailed", (one) => one.url().endsWith("/parts"));
  barrier.moveTo(40);
  await refused;
  await on.restart();
  barrier.moveTo(50);
  await barrier.reached();
  await reaches(page, "large.mp4", 10);

  await page.context().clearCookies();
  barrier.moveTo(60);
  const name = page.getByLabel("User name");
  await name.waitFor();
  assert.deepEqual(await accessibilityFaults(page), []);
  assert.equal(await name.inputValue(), "anna");
  await signIn(page, "anna", "wrong");
  await page.getByText("User name or password is wrong.").waitFor();
  await signIn(page, "anna", "anna");
  barrier.moveTo(90);
  await barrier.reached();

  await page.reload();
  await upload.getByText(/Interrupted\. \d+% uploaded/).waitFor();
  assert.equal(await percent(page, "large.mp4"), 90, "the parts that had arrived are kept");
  barrier.moveTo(100);
  await choose(page, file);
  await upload.getByText("The video is being read").waitFor();
  assert.equal(await storedHash("large.mp4"), wanted.digest("hex"));
});

/** A reload aborts pending writes to IndexedDB. A read ends only after them. */
async function reloadWhenSaved(page: Page): Promise<void> {
  await page.evaluate(async () => {
    const opening = indexedDB.open("vp");
    await new Promise((done) => (opening.onsuccess = done));
    const counting = opening.result.transaction("uploads").objectStore("uploads").count();
    await new Promise((done) => (counting.onsuccess = done));
  });
  await page.reload();
}

test("with file handles, an upload continues by itself after a reload", async () => {
  const page = await open();
  // The browser's private file system gives the same handles as its dialog.
  await page.evaluate(async () => {
    const root = await navigator.storage.getDirectory();
    const handle = await root.getFileHandle("again.mp4", { create: true });
    const writer = await handle.createWritable();
    for (let at = 0; at < 32; at++) await writer.write(new Uint8Array(1024 ** 2).fill(at));
    await writer.close();
    window.showOpenFilePicker = async () => [handle];
  });
  const barrier = await uploadBarrier(page, 32 * MIB);
  await page.getByRole("button", { name: "Choose videos" }).click();
  barrier.moveTo(25);
  await barrier.reached();
  await page.getByRole("button", { name: "Pause again.mp4" }).click();
  await reloadWhenSaved(page);
  await card(page, "again.mp4").getByText("Paused. 25% uploaded").waitFor();
  await page.getByRole("button", { name: "Resume again.mp4" }).click();
  barrier.moveTo(50);
  await barrier.reached();
  await reloadWhenSaved(page);
  barrier.moveTo(100);
  await card(page, "again.mp4").getByText("The video is being read").waitFor();
  const wanted = createHash("sha256");
  for (let at = 0; at < 32; at++) wanted.update(new Uint8Array(MIB).fill(at));
  assert.equal(await storedHash("again.mp4"), wanted.digest("hex"));
});

test("files that are not videos get a sentence, and the others are uploaded", async () => {
  const files = {
    "report.pdf": "%PDF",
    "empty.mp4": "",
    "Ünï 🎬 (1).mp4": "not really a video",
    [`${"long".repeat(60)}.mkv`]: "x",
  };
  for (const [name, content] of Object.entries(files))
    await writeFile(path.join(directory, name), content);
  const page = await open();
  await choose(page, ...Object.keys(files).map((name) => path.join(directory, name)));
  const alert = page.getByRole("alert");
  await alert.getByText('"report.pdf" is not a video.').waitFor();
  await alert.getByText('"empty.mp4" is empty. Check the file and choose it again.').waitFor();
  for (const name of Object.keys(files).slice(2))
    await card(page, name).getByText("The video is being read").waitFor();
  assert.deepEqual(await accessibilityFaults(page), []);
});

test("a file that is dropped before the page knows the recipes is uploaded", async () => {
  const page = await newPage(browser);
  const isDropped = Promise.withResolvers<void>();
  await page.route("**/api/recipes", async (route) => {
    await isDropped.promise;
    await route.continue();
  });
  await open(page);
  await dropFile(page, "dropped.mp4");
  isDropped.resolve();
  await card(page, "dropped.mp4").getByText("The video is being read").waitFor();
});

test("an upload waits while its user has too many open jobs", async () => {
  const page = await open();
  const json = { code: "too-many-jobs", error: "Wait until one is done." };
  await page.route("**/api/uploads", (route) => route.fulfill({ status: 429, json }));
  const refused = page.waitForResponse("**/api/uploads");
  await dropFile(page, "later.mp4");
  await refused;
  await card(page, "later.mp4").getByText("waiting for the files before it").waitFor();
  await page.unroute("**/api/uploads");
  await card(page, "later.mp4").getByText("The video is being read").waitFor();
});

test("a card shows the progress of a video, and then plays it", async () => {
  const clip = await video(on, "Ørsted.mov", Date.now());
  const page = await open();
  await card(page, "Ørsted.mov").getByText("The video is being read").waitFor();
  await clip.plan();
  await clip.report({ chunks: "100001".padEnd(24, "0") });
  await card(page, "Ørsted.mov").getByText("2 of 24 segments done").waitFor();
  await clip.report({ chunks: "111001".padEnd(24, "0") });
  await page.getByRole("status").getByText("Ørsted.mov: 10% processed").waitFor();

  // The stream of a service that restarts begins again.
  await on.restart();
  await clip.report({ chunks: "1".repeat(5).padEnd(2400, "0") });
  await card(page, "Ørsted.mov")
    .getByText(/5 of 2,?400 segments done/)
    .waitFor();
  await clip.finish();
  await card(page, "Ørsted.mov").getByText("Done.").waitFor();
  await page.getByTitle("Play from 0:28").click();
  await page.waitForFunction(() => document.querySelector("video")?.played.length);
  const start = await startIn(card(page, "Ørsted.mov"));
  assert.ok(Math.abs(start - 29) < 2, `it began at ${start} s`);

  const download = page.waitForEvent("download");
  await page.getByRole("link", { name: "Download Ørsted.mov" }).click();
  assert.equal((await download).suggestedFilename(), "Ørsted 360p.mp4");
  // Its owner is `shared`.
  const changes = card(page, "Ørsted.mov").getByRole("button", { name: /^(Delete|Copy link)/ });
  assert.equal(await changes.count(), 0);
});

const plays = (page: Page, tag = "video") =>
  page.waitForFunction(
    (name) => (document.querySelector<HTMLMediaElement>(name)?.currentTime ?? 0) > 0.2,
    `${tag}[controls]`,
  );

test("HLS plays in the page and on a shared one, and its player is loaded only then", async () => {
  const clip = await video(on, "keynote.mkv", Date.now(), "anna", hls());
  await clip.plan();
  await clip.finish();
  const page = await open();
  const scripts: string[] = [];
  page.on(
    "request",
    (request) => request.resourceType() === "script" && scripts.push(request.url()),
  );
  await page.getByRole("button", { name: "Play keynote.mkv" }).click();
  await plays(page);
  assert.equal(scripts.length, 1);
  assert.equal(
    await page.evaluate(() => Math.round(document.querySelector("video")?.duration ?? 0)),
    48,
  );
  await card(page, "keynote.mkv").getByText("All 9 files").click();
  await card(page, "keynote.mkv").getByRole("link", { name: "hls-360p.m4s" }).waitFor();
  assert.deepEqual(await accessibilityFaults(page), []);

  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.getByRole("button", { name: "Copy link to keynote.mkv" }).click();
  await page.getByText("Anybody with the link can watch this video until").waitFor();
  await page.getByText("The link is in the clipboard.").waitFor();
  const guest = await newPage(browser);
  await guest.goto(await page.evaluate(() => navigator.clipboard.readText()));
  await guest.waitForFunction(() => (document.querySelector("video")?.duration ?? 0) > 40);
  assert.deepEqual(await accessibilityFaults(guest), []);
  await guest.evaluate(() => document.querySelector("video")?.play());
  await plays(guest);
});

test("audio plays, and thumbnails show their frames", async () => {
  for (const [name, made] of [
    ["song.flac", audio()],
    ["lecture.mp4", thumbnails()],
  ] as const) {
    const clip = await video(on, name, Date.now(), "anna", made);
    await clip.plan();
    await clip.finish();
  }
  const page = await open();
  await page.getByRole("button", { name: "Play song.flac" }).click();
  await plays(page, "audio");
  const frames = card(page, "lecture.mp4").getByRole("img", { name: "Frames of lecture.mp4" });
  await frames.getByTitle("0:24").waitFor();
  assert.equal(await page.getByRole("button", { name: "Play lecture.mp4" }).count(), 0);
  assert.deepEqual(await accessibilityFaults(page), []);
});

test("the menu makes a token that works, and ends it", async () => {
  const page = await open();
  await page.getByRole("button", { name: "anna" }).click();
  await page.getByLabel("What the new token is for").fill("backup script");
  await page.getByRole("button", { name: "Make token" }).click();
  const token = await page.locator(".made code").textContent();
  assert.deepEqual(await accessibilityFaults(page), []);
  const status = async () =>
    (await fetch(`${on.url}/api/jobs`, { headers: { authorization: `Bearer ${token}` } })).status;
  assert.equal(await status(), 200);
  await page.getByRole("button", { name: "Delete the token backup script" }).click();
  await page.getByText("backup script").waitFor({ state: "detached" });
  assert.equal(await status(), 401);
});

test("the menu discards unfinished uploads, changes the password and signs out", async () => {
  const headers = { cookie: await on.user("paul") };
  const body = JSON.stringify({ name: "lost.mp4", bytes: 5e9, recipe: "web" });
  await fetch(`${on.url}/api/uploads`, { method: "POST", headers, body });
  const page = await newPage(browser, { viewport: PHONE });
  await page.goto(on.url);
  await signIn(page, "paul", "paul");
  await page.getByRole("button", { name: "paul" }).click();
  await page.getByText("Change password").click();
  await page.getByLabel("Current password").fill("paul");
  await page.getByLabel("New password, at least").fill("12 m² of film");
  await page.getByRole("button", { name: "Discard unfinished uploads" }).waitFor();
  for (const [again, outcome] of [
    ["12 m of film", /differ/],
    ["12 m² of film", /is changed/],
  ]) {
    await page.getByLabel("New password again").fill(again as string);
    await page.getByRole("button", { name: "Save password" }).click();
    await page.getByText(outcome!).waitFor();
  }
  assert.deepEqual(await accessibilityFaults(page), []);
  await page.getByRole("button", { name: "Discard unfinished uploads" }).click();
  await page.getByText("Your videos use 0 bytes of 100 GB.").waitFor();
  await page.getByRole("button", { name: "Sign out everywhere" }).click();
  await page.getByRole("heading", { name: "Sign in to vp" }).waitFor();
  await signIn(page, "paul", "12 m² of film");
  await page.getByRole("button", { name: "paul" }).waitFor();
});

test("a person signs in with OpenID, and nobody gets another user's name that way", async () => {
  const port = await freePort();
  const issuer = `http://127.0.0.1:${port}`;
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: "vp",
        client_secret: "a secret",
        redirect_uris: [`${on.url}/api/session/oidc/callback`],
      },
    ],
    claims: { profile: ["preferred_username", "groups"] },
    findAccount: (_: unknown, id: string) => ({
      accountId: id,
      claims: () => ({ sub: id, preferred_username: id, groups: id === "guest" ? [] : ["video"] }),
    }),
    cookies: { keys: ["only for this test"] },
  });
  const server = provider.listen(port, "127.0.0.1");
  const client = { issuer, client_id: "vp", client_secret: "a secret" };
  const oidc = { ...client, name: "Example Ltd", groups: ["video"] };
  await on.put(buckets.cluster, "web/settings.json", JSON.stringify({ oidc }));
  await on.restart();
  const signInAs = async (name: string) => {
    const page = await newPage(browser);
    await page.goto(on.url);
    await page.getByRole("link", { name: "Sign in with Example Ltd" }).click();
    await page.getByPlaceholder("Enter any login").fill(name);
    await page.getByPlaceholder("and password").fill("x");
    await page.getByRole("button", { name: "Sign-in" }).click();
    await page.getByRole("button", { name: "Continue" }).click();
    return page;
  };
  try {
    await (await signInAs("olga")).getByRole("button", { name: "olga" }).waitFor();
    // She is known now.
    await (await signInAs("olga")).getByRole("button", { name: "olga" }).waitFor();
    await (await signInAs("guest")).getByText("You have no access to this page.").waitFor();
    const page = await signInAs("anna");
    await page.getByText("Another user has your name here.").waitFor();
    assert.deepEqual(await accessibilityFaults(page), []);
  } finally {
    server.close();
  }
});

test("a computer whose clock is years wrong uploads and shows the right day", async () => {
  const clip = await video(on, "clock.mp4", Date.now() - 120_000, "anna");
  await clip.finish();
  // In this time zone, midnight is hours away.
  const timezoneId = Math.abs(new Date().getUTCHours() - 12) < 6 ? "UTC" : "Etc/GMT-12";
  const page = await newPage(browser, { timezoneId });
  await page.clock.install({ time: new Date("2019-02-03T12:00:00Z") });
  await open(page);
  await page.getByRole("region", { name: "Earlier today" }).getByText("clock.mp4").waitFor();
  await dropFile(page, "late.mp4");
  await card(page, "late.mp4").getByText("The video is being read").waitFor();
});

test("a connection that stays open and silent is replaced", async () => {
  const page = await newPage(browser);
  await page.clock.install();
  await open(page);
  const live = page.getByText(/Nothing in progress|You can close this page/);
  await live.waitFor();
  on.signal("SIGSTOP");
  try {
    await page.clock.fastForward(31_000);
    await page.getByText("Connection lost.").waitFor();
  } finally {
    on.signal("SIGCONT");
  }
  await page.clock.fastForward(3_000);
  await live.waitFor();
});

test("a failure says why, and one click tries again", async () => {
  const clip = await video(on, "holiday.mp4", Date.now(), "anna");
  await clip.fail("This MP4 file is incomplete: its index is missing.");
  const page = await open();
  await card(page, "holiday.mp4").getByText("its index is missing").waitFor();
  await card(page, "holiday.mp4").getByText("Failed attempts").click();
  await card(page, "holiday.mp4").getByText("Attempt 2 of whole failed on i-7: no space").waitFor();
  await page.getByRole("button", { name: "Try again: holiday.mp4" }).click();
  await card(page, "holiday.mp4").getByText("The video is being read").waitFor();
});

test("a job says why it makes no progress, and a warning is not shown as a failure", async () => {
  const clip = await video(on, "cut.mkv", Date.now(), "anna");
  const page = await open();
  const cut = card(page, "cut.mkv");
  await writeStatus(scaling(Date.now()));
  await clip.report({ reason: "Waiting for a worker to start.", reason_code: "no_worker" });
  await cut.getByText("Waiting for a worker to start.").waitFor();
  assert.equal(await cut.locator(".warning").count(), 0);
  await page.getByText("Workers: 2 ready, 1 unhealthy, 2 booting, 1 leaving (up to 8)").waitFor();
  await page.getByText("spark-worker-6 (stopping)").waitFor();
  assert.deepEqual(await accessibilityFaults(page), []);
  await clip.stall("No worker runs.");
  await cut.getByText("No progress. No worker runs.").waitFor();
  await clip.plan();
  await cut.getByText("No progress.").waitFor({ state: "detached" });
  for (const jobs_blocked of ["No driver.", null]) {
    await writeStatus(status(Date.now()), { jobs_blocked });
    await cut.getByText("No driver.").waitFor({ state: jobs_blocked ? "visible" : "detached" });
  }
  await clip.finish("The file is cut off.");
  await cut.getByText("Note: The file is cut off.").waitFor();
  await cut.getByText("Done.").waitFor();
  assert.equal(await cut.getAttribute("class"), "");
  assert.deepEqual(await accessibilityFaults(page), []);
  const shared = await page.request.post(`${on.url}/api/jobs/${clip.id}/share`, {
    data: { days: 1 },
  });
  await page.goto(on.url + (await shared.json()).share.path);
  await page.getByText("Note: The file is cut off.").waitFor();
});

test("a result without a picture shows a frame of its video", async () => {
  const page = await open();
  const results = { "whole.mp4": plain(), "excerpt.mp4": plain("excerpt") };
  for (const [name, made] of Object.entries(results)) {
    const clip = await video(on, name, Date.now(), "anna", made);
    await clip.plan();
    await clip.finish();
    const picture = page.getByRole("img", { name: `A picture of ${name}` });
    // The page may not read the pixels of a video from S3.
    await until(`the picture of ${name} is red`, async () => {
      const options = "-v error -i - -s 1x1 -pix_fmt rgb24 -f rawvideo -".split(" ");
      const input = await picture.screenshot();
      const [red = 0, green = 0] = execFileSync("ffmpeg", options, { input });
      return red > 200 && green < 60;
    });
    await picture.click();
    await card(page, name).locator(".player video").waitFor();
    await picture.waitFor({ state: "detached" });
  }
  assert.deepEqual(await accessibilityFaults(page), []);
});

test("60 workers fit on a screen, no name is broken or cut, and a click lists all", async () => {
  const large = status(Date.now(), 60);
  const proxy = large.nodes.at(-1)?.slots.find(({ name }) => name === "kube-proxy-63");
  Object.assign(proxy ?? {}, { healthy: false });
  const reasons = ["62 of 63 kube-proxy healthy", "1 of 2 redis pods healthy"];
  await writeStatus(large, { health: "degraded", reasons });
  for (const viewport of [{ width: 360, height: 740 }, DESKTOP]) {
    const page = await open(await newPage(browser, { viewport }));
    const picture = page.getByRole("complementary").getByRole("article").first();
    await picture.getByText("Not ready: redis-1, kube-proxy-63.").waitFor();
    const zone = picture.getByRole("list", { name: "Instances in us-east-1c" });
    assert.deepEqual((await zone.getByRole("listitem").allInnerTexts()).slice(2), [
      "i-0e159\nspark-worker-63\nkubernetes (not ready)",
      "19 instances\nspark-worker\nkubernetes",
    ]);
    const height = (await picture.boundingBox())?.height ?? Infinity;
    assert.ok(height < viewport.height - 100, `the picture has ${height} pixels`);
    assert.doesNotMatch(await picture.innerText(), /kubelet|etcd/);
    await picture.getByText("All instances and services").click();
    assert.match(await picture.innerText(), /kube-controller-manager-2.*kubelet-63/s);
    assert.deepEqual(await picture.evaluate(brokenNames), []);

    const menu = page.getByLabel("Recipe");
    await menu.getByRole("option").first().waitFor({ state: "attached" });
    const width = (await menu.boundingBox())?.width ?? 0;
    // Without limits, a menu is as wide as its longest name.
    await menu.evaluate((one) => Object.assign(one.style, { flex: "none", maxWidth: "none" }));
    const needed = (await menu.boundingBox())?.width ?? Infinity;
    assert.ok(needed <= width, `the names of the recipes need ${needed} of ${width} pixels`);
  }
});

/** The names with a hyphen that are on two lines, or wider than their element. */
function brokenNames(root: Element): string[] {
  const broken: string[] = [];
  const texts = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  for (let text = texts.nextNode(); text; text = texts.nextNode()) {
    for (const { 0: name, index } of text.textContent?.matchAll(/\w+(-\w+)+/g) ?? []) {
      const range = new Range();
      range.setStart(text, index);
      range.setEnd(text, index + name.length);
      const right = text.parentElement?.getBoundingClientRect().right ?? 0;
      const lines = [...range.getClientRects()];
      if (lines.length > 1 || lines.some((line) => line.right > right + 0.5)) broken.push(name);
    }
  }
  return broken;
}

test("phone and desktop show the cluster, its changes, and that a report is old", async () => {
  const write = (changes: Partial<Status>) => writeStatus(status(Date.now()), changes);
  // The other tests check the desktop in light colours.
  for (const [viewport, colorScheme] of [
    [PHONE, "light"],
    [DESKTOP, "dark"],
  ] as const) {
    await write({});
    const page = await open(
      await newPage(browser, { viewport, colorScheme, reducedMotion: "reduce" }),
    );
    await page.getByText(/\b6 instances, 1 can fail without downtime/).waitFor();
    const zone = page.getByRole("list", { name: "Instances in us-east-1b" });
    assert.deepEqual(await zone.getByRole("listitem").allInnerTexts(), [
      "i-0119f · leader\ncoordinator 2",
      "i-07c41 · failed",
      "i-0f1a7\nkafka-2\nspark-worker-2\nzookeeper-2\nredis-1 (not ready)\nkubernetes",
    ]);
    await card(page, "Ørsted.mov").waitFor();
    assert.deepEqual(await accessibilityFaults(page), []);
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(overflow <= 0, `the page is ${overflow} pixels too wide`);
    if (viewport === PHONE) continue;

    await write({
      health: "no_tolerance",
      tolerates: 0,
      reasons: ["2 of 3 kafka healthy: one more loss stops it"],
    });
    await page.getByText("6 instances, none can fail without downtime").waitFor();
    await page.getByText("2 of 3 kafka healthy: one more loss stops it.").waitFor();
    await write({ written_unix_ms: Date.now() - 125_000 });
    await page.getByText(/^The last report is from \d\d:\d\d$/).waitFor();
    await page.keyboard.press("?");
    await page.getByRole("dialog").waitFor();
    assert.deepEqual(await accessibilityFaults(page), []);
  }
});
