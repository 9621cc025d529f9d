// Takes the pictures in docs/images from a running region. First send it a live stream, as the
// README shows, and keep it running:
//
//     eval "$(vpctl dev env)"
//     node tests/pictures.ts ANY-LARGE-FILE.mp4

import { writeFile } from "node:fs/promises";
import path from "node:path";
import { choose, openBrowser, PHONE, signIn } from "./support/browser.ts";
import { until } from "./support/harness.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "" } = process.env;
const large = process.argv[2] ?? "";
const directory = path.join(import.meta.dirname, "../../docs/images");
/** Slow enough that the upload is still under way when the picture is taken. */
const NETWORK = { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput: 12e6 };

const browser = await openBrowser();
for (const colorScheme of ["light", "dark"] as const) {
  for (const device of ["desktop", "phone"]) {
    const isMobile = device === "phone";
    const viewport = isMobile ? PHONE : { width: 1280, height: 1040 };
    const options = { viewport, colorScheme, isMobile, hasTouch: isMobile };
    const page = await browser.newPage(options);
    await page.goto(VP_WEB_URL);
    await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);
    const chromium = await page.context().newCDPSession(page);
    await chromium.send("Network.emulateNetworkConditions", NETWORK);
    await choose(page, large);
    await page.mouse.move(0, 0);
    const upload = page.getByRole("progressbar", { name: /^Upload of / });
    const percent = async () => Number(await upload.getAttribute("aria-valuenow"));
    await until("part of the upload", async () => (await percent()) >= 30, 120_000);
    const clip = { x: 0, y: 0, ...viewport, scale: isMobile ? 2 : 1 };
    const settings = { format: "webp", quality: 80, clip } as const;
    const picture = await chromium.send("Page.captureScreenshot", settings);
    const file = path.join(directory, `${device}-${colorScheme}.webp`);
    await writeFile(file, Buffer.from(picture.data, "base64"));
    await page.getByRole("button", { name: `Cancel ${path.basename(large)}` }).click();
    await upload.waitFor({ state: "detached" });
    await page.close();
  }
}
await browser.close();
