// Takes docs/images/detect.webp from a running region. First send the stream "street" to
// examples/detect, as docs/using/detect.md shows:
//
//     eval "$(vpctl dev env)"
//     node tests/screenshot-rows.ts

import { writeFile } from "node:fs/promises";
import path from "node:path";
import { openBrowser, signIn } from "./support/browser.ts";
import { waitUntil } from "./support/harness.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "" } = process.env;
const file = path.join(import.meta.dirname, "../../docs/images/detect.webp");

const browser = await openBrowser();
const page = await browser.newPage({ viewport: { width: 1280, height: 1040 } });
page.setDefaultTimeout(60_000);
await page.goto(VP_WEB_URL);
await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);

const heading = page.getByRole("heading", { name: /^street,/ });
const card = page.locator("article").filter({ has: heading }).first();
const video = card.locator(".player video");
const row = card.getByRole("button", { name: "0:05" }).first();
await row.waitFor();
await video.evaluate((video: HTMLVideoElement) => video.pause());
await row.click();
await card.locator(".box").first().waitFor();
await waitUntil("the frame is shown", () =>
  video.evaluate((video: HTMLVideoElement) => !video.seeking && video.readyState >= 2),
);
// Chromium's spinner fades out after a seek, and the page cannot see it.
await page.waitForTimeout(3000);

const chromium = await page.context().newCDPSession(page);
const clip = { ...(await card.boundingBox())!, scale: 1 };
const screenshot = await chromium.send("Page.captureScreenshot", { format: "webp", clip });
await writeFile(file, Buffer.from(screenshot.data, "base64"));
await browser.close();
