// A live stream on a running region, which `eval "$(vpctl dev env)"` names. `make test` runs this
// in tests/system/tests/system/live.rs, which makes the video VP_CLIP and checks the recording.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, test } from "node:test";
import {
  findAccessibilityViolations,
  newPage,
  openBrowser,
  readPosition,
  signIn,
  waitForPosition,
} from "./support/browser.ts";
import { stopProcess } from "./support/harness.ts";
import { vpctl } from "./support/vpctl.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "", VP_CLIP = "" } = process.env;

const browser = await openBrowser();
after(() => browser.close());

function publish(url: string) {
  const args = ["-v", "quiet", "-re", "-i", VP_CLIP, "-c", "copy", "-f", "flv", url];
  const publisher = spawn("ffmpeg", args, { stdio: "ignore" });
  after(() => stopProcess(publisher, "SIGKILL"));
  return { ended: once(publisher, "exit"), isRunning: () => publisher.exitCode === null };
}

test("a live stream plays while a worker is terminated, and then its recording does", async () => {
  const page = await newPage(browser);
  await page.goto(VP_WEB_URL);
  await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);
  await page.getByRole("link", { name: "Streams" }).click();
  await page.getByRole("button", { name: "New live stream" }).click();
  await page.getByLabel("Name of the stream").fill("Concert");
  await page.getByRole("button", { name: "Create" }).click();
  const stream = page.locator("article[data-stream]", { hasText: "Concert" });
  await stream.getByText("The key is not shown again").waitFor();
  const [server, key] = await stream.locator("code").allTextContents();
  const url = `${server}/${key}`;

  publish(url.replace("key=", "key=0"));
  await stream.getByText("its key or passphrase is wrong").waitFor();
  const publisher = publish(url);
  const card = page.locator("article[data-job]", { hasText: "Concert" });
  await card.getByText("Live. It began").waitFor();

  await waitForPosition(card, 1);
  const second = publish(url);
  await stream.getByText("A second publisher was refused").waitFor();
  await second.ended;
  assert.deepEqual(await findAccessibilityViolations(page), []);

  const shared = page.waitForResponse((response) => response.url().endsWith("/share"));
  await card.getByRole("button", { name: /^Copy link/ }).click();
  const { player_url } = await (await shared).json();
  const guest = await newPage(browser);
  await guest.goto(player_url);
  await guest.getByText(/^Live\./).waitFor();
  await guest.waitForFunction(() => {
    const played = document.querySelector("video")?.played;
    return played?.length && played.end(0) - played.start(0) > 1;
  });

  // What is sent after the termination is played too.
  const before = await readPosition(card);
  await vpctl("drill", "--role", "spark-worker");
  await waitForPosition(card, before + 30);
  assert.ok(publisher.isRunning());

  await stream.getByRole("button", { name: "Replace key: Concert" }).click();
  await stream.getByRole("button", { name: "Replace key", exact: true }).click();
  await publisher.ended;
  await stream.getByText("because the key was replaced").waitFor();
  await card.getByRole("button", { name: /^Play Concert/ }).click();
  await waitForPosition(card, 1);
  await guest.getByRole("link", { name: /^Download/ }).waitFor();
});
