// Takes docs/images/timeline-*.webp from the region that `make demo` has left running. It shows
// the newest job, so first delete any that came after the one during which an instance died.
//
//     eval "$(vpctl dev env)"
//     node tests/screenshot-timeline.ts

import { writeFile } from "node:fs/promises";
import path from "node:path";
import { openBrowser, signIn } from "./support/browser.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "" } = process.env;
const directory = path.join(import.meta.dirname, "../../docs/images");
const MARGIN = 12;

const browser = await openBrowser();
for (const colorScheme of ["light", "dark"] as const) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 1600 }, colorScheme });
  await page.goto(VP_WEB_URL);
  await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);

  await page.locator("tbody a").first().click();
  const timeline = page.locator(".timeline").first();
  await timeline.getByText("Timeline").click();
  await timeline.getByText("was terminated").waitFor();

  const chart = (await timeline.locator(".trace").boundingBox())!;
  const whole = (await timeline.boundingBox())!;
  const clip = {
    x: whole.x - MARGIN,
    y: chart.y,
    width: whole.width + 2 * MARGIN,
    height: whole.y + whole.height - chart.y + MARGIN,
    scale: 2,
  };
  const chromium = await page.context().newCDPSession(page);
  const screenshot = await chromium.send("Page.captureScreenshot", { format: "webp", clip });
  const file = path.join(directory, `timeline-${colorScheme}.webp`);
  await writeFile(file, Buffer.from(screenshot.data, "base64"));
  await page.close();
}
await browser.close();
