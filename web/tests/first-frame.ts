// dev/bench runs this script to upload the given file through a running region's web app.
// Prints a line when the upload is complete, and one when the video plays.

import { chooseFiles, DESKTOP, openBrowser, signIn } from "./support/browser.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "" } = process.env;

const browser = await openBrowser();
try {
  const page = await browser.newPage({ viewport: DESKTOP });
  await page.goto(VP_WEB_URL);
  await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);
  const completed = page.waitForResponse(
    (response) => /\/complete$/.test(response.url()) && response.ok(),
    { timeout: 600_000 },
  );
  await chooseFiles(page, process.argv[2] ?? "");
  const response = await completed;
  const uploaded = Date.now();
  const { job } = await response.json();
  console.log(JSON.stringify({ job, unix_ms: uploaded }));

  // A player skips a gap before the first frame without playing.
  await page.waitForFunction(
    (selector) => (document.querySelector<HTMLVideoElement>(selector)?.currentTime ?? 0) > 0.2,
    `article[data-job="${job}"] .player video`,
    { polling: 50, timeout: 180_000 },
  );
  console.log(JSON.stringify({ unix_ms: Date.now() }));
} finally {
  await browser.close();
}
