// Links: making and revoking them, and the page behind them, also in a frame of another site.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";
import type { Locator, Page } from "playwright-core";
import type { Link } from "../../service/model/schema.ts";
import {
  findAccessibilityViolations,
  findCard,
  measureOverflow,
  newPage,
  PHONE,
  waitForFocus,
} from "../support/browser.ts";
import { formatRows, ROWS_NAME, STREAM, submitBroadcast } from "../support/fake-broadcast.ts";
import { submitVideo } from "../support/fake-pipeline.ts";
import { defaultFixture } from "../support/fixtures.ts";
import { waitUntil } from "../support/harness.ts";
import { browser, harness, openAppAs, storeStream } from "./setup.ts";

/** Another site, whose page is the HTML in its query. */
const site = createServer((request, response) => {
  const html = new URL(request.url ?? "", "http://site").searchParams.get("html");
  response.setHeader("content-type", "text/html").end(html);
}).listen(0, "127.0.0.2");
await once(site, "listening");
after(() => site.close());

async function embed(html: string) {
  const page = await newPage(browser);
  // This is what a browser does to a frame if it blocks the cookies of third parties.
  await page.addInitScript(() => Object.defineProperty(window, "localStorage", { value: null }));
  const { port } = site.address() as AddressInfo;
  await page.goto(`http://127.0.0.2:${port}/?${new URLSearchParams({ html })}`);
  return page.frameLocator("iframe");
}

const readValue = (page: Page, name: string) =>
  page
    .locator(".copy-list > div", { has: page.getByText(name, { exact: true }) })
    .locator("code")
    .innerText();

const waitUntilPlayed = (video: Locator) =>
  waitUntil("it plays", () => video.evaluate(({ played }: HTMLVideoElement) => played.length));

test("a video is embedded before it is done, fills its frame, and can be revoked", async () => {
  const { outputs, files } = defaultFixture();
  const clip = await submitVideo(harness, "launch.mp4", Date.now(), "lena", {
    outputs: [...outputs, { kind: "rows", name: ROWS_NAME }],
    files: { ...files, [ROWS_NAME]: Buffer.from(formatRows([{ time_s: 1 }])) },
  });
  const page = await openAppAs("lena", `/videos/${clip.id}`);
  await page.getByRole("button", { name: "Create link" }).click();
  const frame = await embed(await readValue(page, "Embed code"));
  await frame.getByText("This video is still being processed.").waitFor();

  await clip.plan();
  await clip.finish();
  const measured = await frame.locator("video").evaluate((video) => {
    const { x, y, width, height } = video.getBoundingClientRect();
    const { scrollWidth, scrollHeight } = document.documentElement;
    return [x, y, width, height, scrollWidth, scrollHeight];
  });
  assert.deepEqual(measured, [0, 0, 640, 360, 640, 360]);
  assert.equal(await frame.locator("a, button, .filmstrip").count(), 0);
  assert.ok((await fetch(await readValue(page, "MP4"))).ok);

  await page.getByLabel("How long the link works").selectOption("For 7 days");
  await page.getByRole("button", { name: "Save", exact: true }).click();
  await page.getByRole("option", { name: /^Until / }).waitFor({ state: "attached" });
  await page.setViewportSize(PHONE);
  assert.equal(await measureOverflow(page), 0);
  assert.deepEqual(await findAccessibilityViolations(page), []);

  const guest = await newPage(browser);
  await guest.goto(await readValue(page, "Player"));
  await guest.getByText("Shared until").waitFor();
  assert.deepEqual(await guest.getByRole("link").count(), 1);
  assert.doesNotMatch(await guest.locator("body").innerText(), /rows/);

  await page.getByRole("link", { name: "Links" }).click();
  await page.getByRole("button", { name: "Revoke the link to launch.mp4" }).click();
  assert.deepEqual(await findAccessibilityViolations(page), []);
  await page.getByRole("button", { name: "Revoke link" }).click();
  await page.getByText("You share nothing.").waitFor();
  await guest.reload();
  await guest.getByRole("heading", { name: "This video cannot be shown" }).waitFor();
});

test("the link of a video that has failed says so, without the reason", async () => {
  const clip = await submitVideo(harness, "broken.mp4", Date.now(), "fred");
  const page = await openAppAs("fred");
  const shared = await page.request.post(`${harness.url}/api/jobs/${clip.id}/share`, { data: {} });
  await clip.fail("A private reason.");
  await page.goto(((await shared.json()) as Link).player_url);
  await page.getByText("This video is not available.").waitFor();
  assert.doesNotMatch(await page.locator("body").innerText(), /private|fred/);
});

test("a stream's link plays each broadcast by itself, and the archive if allowed", async () => {
  const startUnixMs = new Date("2026-03-01T12:00:00").getTime();
  const page = await openAppAs("nora");
  await storeStream("nora", { name: "Webinar" });
  await page.reload();
  await page.getByRole("link", { name: "Streams" }).click();
  await page.getByText("Webinar").waitFor();
  assert.deepEqual(await findAccessibilityViolations(page), []);
  await page.getByRole("link", { name: "Webinar" }).click();
  await waitForFocus(page.getByRole("heading", { name: "Webinar" }));
  assert.equal(page.url(), `${harness.url}/streams/${STREAM}`);
  await page.getByRole("button", { name: "Create link" }).click();
  const frame = await embed(await readValue(page, "Embed code"));

  for (const [index, title] of ["Monday", "Tuesday"].entries()) {
    await frame.getByText("This stream is not live now.").waitFor();
    const broadcast = await submitBroadcast(harness, title, "nora", startUnixMs + index * 864e5);
    await broadcast.plan();
    await broadcast.storeVideo(0);
    await broadcast.pack(5, formatRows([{ time_s: 1, unix_ms: startUnixMs + 1000 }]));
    await broadcast.report(0, 2);
    await waitUntilPlayed(frame.locator("video"));
    await findCard(page, title).getByText(`rows of ${ROWS_NAME}`).waitFor();
    await broadcast.close();
  }

  // This broadcast's successor begins before the player has noticed its end.
  for (const title of ["Morning", "Noon"]) {
    const broadcast = await submitBroadcast(harness, title, "nora");
    await broadcast.plan();
    const isLoaded = frame
      .owner()
      .page()
      .waitForRequest(new RegExp(`${broadcast.id}.live-\\d+.m4s`));
    await broadcast.storeVideo(0);
    await isLoaded;
    await broadcast.close();
  }

  const guest = await newPage(browser);
  await guest.goto(await readValue(page, "Player"));
  await guest.getByText("This stream is not live now.").waitFor();
  assert.equal(await guest.getByText("Archive").count(), 0);
  await page.getByLabel("Viewers can also watch the archive").click();
  assert.deepEqual(await findAccessibilityViolations(page), []);

  await guest.getByText("Archive", { exact: true }).click();
  await guest.getByLabel("Time to watch").fill("2026-03-01T12:00:02");
  await guest.getByRole("button", { name: "Watch" }).click();
  await waitUntilPlayed(guest.getByLabel(/^Archive, /));
  assert.deepEqual(await guest.getByRole("button").allTextContents(), ["Watch"]);
  assert.deepEqual(await findAccessibilityViolations(guest), []);

  await page.getByRole("button", { name: "Delete: Webinar" }).click();
  await page.getByRole("button", { name: "Delete stream" }).click();
  await waitForFocus(page.getByRole("heading", { name: "Live streams" }));
  await guest.getByRole("heading", { name: "This video cannot be shown" }).waitFor();
});

test("a deleted token and a new password end links, unless the user keeps them", async () => {
  const page = await openAppAs("ruth");
  const share = async (headers = {}) => {
    const { id } = await submitVideo(harness, "ad.mp4", Date.now(), "ruth");
    const url = `${harness.url}/api/jobs/${id}/share`;
    const link: Link = await (await page.request.post(url, { headers, data: {} })).json();
    return async () => (await fetch(link.player_url.replace("/watch/", "/api/shared/"))).status;
  };
  await page.getByRole("button", { name: "ruth" }).click();

  for (const isKept of [true, false]) {
    await page.getByLabel("What the new token is for").fill("shop");
    await page.getByRole("button", { name: "Create token" }).click();
    const token = await page.locator(".secret code").textContent();
    const fetchStatus = await share({ authorization: `Bearer ${token}` });
    await page.getByRole("button", { name: "Delete the token shop" }).click();
    await page.getByText("The links and stream keys that were made with it end too.").waitFor();
    await page.getByLabel("Keep them").setChecked(isKept);
    await page.getByRole("button", { name: "Delete token" }).click();
    await page.locator(".tokens").waitFor({ state: "detached" });
    assert.equal(await fetchStatus(), isKept ? 200 : 404);
  }

  const fetchStatus = await share();
  await page.getByText("Change password").click();
  for (const [current, password, isKept] of [
    ["ruth", "the second one", true],
    ["the second one", "the third one", false],
  ] as const) {
    await page.getByLabel("Current password").fill(current);
    await page.getByLabel("New password, at least").fill(password);
    await page.getByLabel("New password again").fill(password);
    await page.getByLabel("Keep my links and stream keys").setChecked(isKept);
    await page.getByRole("button", { name: "Save password" }).click();
    await page.getByText(`stream keys ${isKept ? "still work" : "have ended"}`).waitFor();
    assert.equal(await fetchStatus(), isKept ? 200 : 404);
  }
});
