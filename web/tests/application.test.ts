// The guide "Add video to your app" on a running region, which `eval "$(vpctl dev env)"` names.
// It runs as a scenario of tests/system/tests/system.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import path from "node:path";
import { after, test } from "node:test";
import { createApiClient } from "./support/api-client.ts";
import { newPage, openBrowser } from "./support/browser.ts";
import { embedHls, embedPlayer, playOneSecond, runGuide } from "./support/guide.ts";
import { stopProcess, waitUntil } from "./support/harness.ts";
import { vpctl } from "./support/vpctl.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_COMPONENTS = "" } = process.env;
const CLIP = path.join(VP_COMPONENTS, "samples/clip-10s.mp4");

const browser = await openBrowser();
after(() => browser.close());

const token = (await vpctl("user", "token", VP_WEB_USER)).stdout.trim();
const { request } = createApiClient(new URL(VP_WEB_URL).origin, "");
const call = async (method: string, path: string, body?: object) =>
  (await request(method, `/api${path}`, body, { authorization: `Bearer ${token}` })).body;

test("the guide's video plays on another site, by iframe and by hls.js", async () => {
  const page = await newPage(browser);
  await playOneSecond(
    await embedPlayer(page, await runGuide(VP_WEB_URL, token, readFileSync(CLIP))),
  );

  const [{ job }] = (await call("GET", "/jobs?metadata=lesson=42")).jobs;
  await playOneSecond(await embedHls(page, (await call("GET", `/jobs/${job}/share`)).hls_url));
});

test("a file that is no video fails with a code that says so", async () => {
  const { upload, url } = await call("POST", "/uploads", { name: "notes.mp4", bytes: 5 });
  await fetch(url, { method: "PUT", body: "notes" });
  const id = await waitUntil("its job", async () => (await call("GET", `/uploads/${upload}`)).job);
  await waitUntil("its end", async () => (await call("GET", `/jobs/${id}`)).state === "failed");
  const expected = { reason_code: "bad_input", is_retryable: false };
  assert.partialDeepStrictEqual(await call("GET", `/jobs/${id}`), expected);
});

test("a stream that was embedded before it was live plays on another site", async (t) => {
  const stream = await call("POST", "/streams", { name: "Webinar" });
  const link = await call("POST", `/streams/${stream.id}/share`);
  const page = await newPage(browser);
  const frame = await embedPlayer(page, link.player_url);

  const input = [
    "-v",
    "quiet",
    "-re",
    "-stream_loop",
    "-1",
    "-i",
    CLIP,
    "-s",
    "160x90",
    "-g",
    "50",
  ];
  const output = [
    "-c:v",
    "libx264",
    "-preset",
    "ultrafast",
    "-c:a",
    "aac",
    "-f",
    "flv",
    stream.rtmp,
  ];
  const publisher = spawn("ffmpeg", [...input, ...output], { stdio: "ignore" });
  t.after(() => stopProcess(publisher, "SIGKILL"));
  await playOneSecond(frame);
  await playOneSecond(await embedHls(page, link.hls_url));

  await call("DELETE", `/streams/${stream.id}`);
  await waitUntil(
    "the broadcast is over",
    async () => !(await call("GET", "/jobs?state=open&name=Webinar")).jobs.length,
  );
});
