// The code of the guide "Add video to your app" as it is printed, and a site on which to show it.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { after } from "node:test";
import type { Frame, Page } from "playwright-core";
import { runPythonTool } from "./python.ts";

const guide = readFileSync(new URL("../../../docs/using/your-app.md", import.meta.url), "utf8");
const hlsJs = readFileSync(new URL("../../node_modules/hls.js/dist/hls.min.js", import.meta.url));

export function listBlocks(language: string): string[] {
  return [...guide.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"))].map(
    (match) => match[1]!,
  );
}

/** Runs the guide's first `count` blocks of Python on this video. Returns the last printed line. */
export async function runGuide(
  url: string,
  token: string,
  video: Buffer,
  count = 1,
): Promise<string> {
  const directory = await mkdtemp(path.join(tmpdir(), "vp-guide-"));
  after(() => rm(directory, { recursive: true }));
  await writeFile(path.join(directory, "talk.mp4"), video);

  const code = listBlocks("python").slice(0, count).join("");
  const output = await runPythonTool("python", ["-c", code], directory, {
    VP_WEB_URL: url,
    VP_TOKEN: token,
  });
  return output.split("\n").at(-1)!;
}

/** Opens a page with this HTML at an origin of its own. */
export async function openOtherSite(page: Page, html: string): Promise<void> {
  const server = createServer((request, response) => {
    const isScript = request.url === "/hls.min.js";
    response.setHeader("content-type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? hlsJs : html);
  }).listen(0, "127.0.0.2");
  after(() => server.close().closeAllConnections());

  await once(server, "listening");
  await page.goto(`http://127.0.0.2:${(server.address() as AddressInfo).port}/`);
}

/** Shows a link with the guide's iframe, and returns the frame. */
export async function embedPlayer(page: Page, playerUrl: string): Promise<Frame> {
  await openOtherSite(page, listBlocks("html")[0]!.replace("PLAYER_URL", playerUrl));
  return page.frames()[1]!;
}

/** Shows a link with the guide's use of hls.js. */
export async function embedHls(page: Page, hlsUrl: string): Promise<Frame> {
  await openOtherSite(page, listBlocks("html")[1]!.replace("HLS_URL", hlsUrl));
  return page.mainFrame();
}

/** Presses "play", and waits until a second of video has been decoded and shown. */
export async function playOneSecond(frame: Frame): Promise<void> {
  await frame.waitForFunction(
    () => {
      const video = document.querySelector("video");
      if (!video) return false;
      video.muted = true;
      if (video.paused) video.play().catch(() => undefined);
      const { played } = video;
      const last = played.length - 1;
      return video.videoWidth > 0 && last >= 0 && played.end(last) - played.start(last) > 1;
    },
    undefined,
    { polling: 100 },
  );
}
