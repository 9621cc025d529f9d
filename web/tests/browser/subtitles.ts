// Subtitle files that are chosen with their videos, shown by the player, and added later.

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { test } from "node:test";
import { keys } from "../../service/storage/records.ts";
import { chooseFiles, findAccessibilityViolations } from "../support/browser.ts";
import { submitVideo } from "../support/fake-pipeline.ts";
import { defaultFixture } from "../support/fixtures.ts";
import { buckets, waitUntil } from "../support/harness.ts";
import { directory, harness, openAppAs } from "./setup.ts";

const WEBVTT = "WEBVTT\n\n00:00.000 --> 00:09.000\nOlá\n";

async function save(name: string): Promise<string> {
  await writeFile(path.join(directory, name), WEBVTT);
  return path.join(directory, name);
}

/** Returns the name of each upload, followed by those of its subtitle files and any languages. */
async function describeUploads(owner: string): Promise<string[]> {
  const descriptions = [];
  for (const { key } of await harness.store.list(buckets.uploads, `${owner}/`)) {
    const id = (await harness.store.head(buckets.uploads, key))?.metadata["vp-subtitles"];
    const json = id && (await harness.store.read(buckets.results, keys.subtitles(owner, id)));
    const files: { name: string; language?: string }[] = json ? JSON.parse(json).files : [];
    const words = files.flatMap(({ name, language }) => [name, language ?? []].flat());
    descriptions.push([path.basename(key), ...words].join(" "));
  }
  return descriptions.sort();
}

test("subtitle files go with the videos that they are named after", async () => {
  const page = await openAppAs("sonja");
  const names = ["one.mp4", "two.mp4", "one.de.srt", "one.en.vtt", "three.srt"];
  await chooseFiles(page, ...(await Promise.all(names.map(save))));

  await page.getByText('"three.srt" matches no video.').waitFor();
  await waitUntil("both are uploaded", async () => (await describeUploads("sonja")).length === 2);
  assert.deepEqual(await describeUploads("sonja"), ["one.mp4 one.de.srt one.en.vtt", "two.mp4"]);
});

test("the player offers the subtitles of an MP4, and its page takes further ones", async () => {
  const page = await openAppAs("sven");
  const { outputs, files } = defaultFixture();
  const fixture = { outputs, files: { ...files, "360p.pt-BR.sdh.vtt": Buffer.from(WEBVTT) } };
  const clip = await submitVideo(harness, "talk.mp4", Date.now(), "sven", fixture);
  await clip.plan();
  await clip.finish();
  await page.goto(`${harness.url}/videos/${clip.id}`);

  const track = page.locator('track[label="Brazilian Portuguese (SDH)"]');
  await track.evaluate((element: HTMLTrackElement) => (element.track.mode = "showing"));
  const readCue = (element: HTMLTrackElement) => (element.track.cues?.[0] as VTTCue)?.text;
  assert.equal(await waitUntil("the cue is loaded", () => track.evaluate(readCue)), "Olá");

  await page.getByText("Add or replace subtitles").click();
  await page.getByLabel("Subtitle files").setInputFiles(await save("final.vtt"));
  await page.getByLabel("Language").fill("de");
  assert.deepEqual(await findAccessibilityViolations(page), []);
  await page.getByRole("button", { name: "Add subtitles" }).click();

  await page.waitForURL((url) => !url.pathname.endsWith(clip.id));
  assert.deepEqual(await describeUploads("sven"), ["talk.mp4", "talk.mp4 final.vtt de"]);
});
