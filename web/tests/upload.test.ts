// On a running region, which `eval "$(vpctl dev env)"` names. `make test-all` runs this in strict
// regions, where S3 has another origin than the web app.

import assert from "node:assert/strict";
import path from "node:path";
import { after, test } from "node:test";
import { chooseFiles, findCard, newPage, openBrowser, signIn } from "./support/browser.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "", VP_COMPONENTS = "" } = process.env;

const browser = await openBrowser();
after(() => browser.close());

test("a person uploads a video and plays the result", async () => {
  const page = await newPage(browser);
  await page.goto(VP_WEB_URL);
  await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);
  const part = page.waitForResponse(/partNumber=/);
  await chooseFiles(page, path.join(VP_COMPONENTS, "samples/clip-10s.mp4"));
  assert.match((await part).url(), /^http:\/\/s3\..*X-Amz-Security-Token=/);

  const card = findCard(page, "clip-10s.mp4").first();
  await card.getByText("Done. 10 s of video").waitFor();
  // The button appears when the video that began during the transcode has ended.
  await card.getByRole("button", { name: "Play clip-10s.mp4" }).click();
  await page.waitForFunction(
    () => (document.querySelector<HTMLVideoElement>(".player video")?.currentTime ?? 0) > 1,
  );
});
