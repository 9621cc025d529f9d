// Chromium, which connects only to this machine, and common steps in the web app.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, resolve } from "node:path";
import type Axe from "axe-core";
import { chromium } from "playwright-core";
import type { Browser, BrowserContextOptions, Locator, Page } from "playwright-core";
import { DEADLINE_MS } from "./deadline.ts";
import { waitUntil } from "./harness.ts";

export const PHONE = { width: 390, height: 844 };
export const DESKTOP = { width: 1280, height: 860 };

/** The headless shell is cheaper, because the full browser renders a toolbar for each window. */
const BROWSERS = ["chromium-headless-shell", "chromium", "google-chrome", "chromium-browser"];

/** Finds the browser that `CHROMIUM` names, or else the best one on the `PATH`. */
export function findChromium(environment: NodeJS.ProcessEnv): string {
  const names = environment["CHROMIUM"] ? [environment["CHROMIUM"]] : BROWSERS;
  const directories = (environment["PATH"] ?? "").split(delimiter);
  const paths = names.flatMap((name) => directories.map((directory) => resolve(directory, name)));

  const binary = paths.find((path) => existsSync(path));
  assert.ok(binary, `Cannot find ${names.join(" or ")}. Run make test, or set CHROMIUM to a path.`);
  return binary;
}

export function openBrowser(): Promise<Browser> {
  // A strict region has S3 under a name, at the web app's IP address.
  const region = new URL(process.env["VP_WEB_URL"] || "http://127.0.0.1").hostname;
  // Chromium looks up hosts of its maker at every start.
  const flags = [
    `--host-resolver-rules=MAP s3.*.test ${region}, MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE 10.*`,
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
  ];

  return chromium.launch({
    executablePath: findChromium(process.env),
    args: flags,
    // Without a locale, as in a bare container, Chromium takes only ASCII in the names of files.
    env: { ...process.env, LC_ALL: "C.UTF-8" },
  });
}

/** An empty tab that shares no cookies or storage with the others. */
export async function newPage(browser: Browser, options?: BrowserContextOptions): Promise<Page> {
  const page = await browser.newPage({ viewport: DESKTOP, ...options });
  page.setDefaultTimeout(DEADLINE_MS);
  return page;
}

/** Opens the web app with a session cookie. An uncaught error in the browser fails the test. */
export async function openSignedIn(page: Page, url: string, cookie: string): Promise<void> {
  const value = cookie.slice("vp=".length);
  await page.context().addCookies([{ name: "vp", value, url: new URL(url).origin }]);
  page.on("pageerror", (error) => assert.fail(`the web app failed: ${error.message}`));
  await page.goto(url);
}

export const findCard = (page: Page, name: string): Locator =>
  page.locator("article", { has: page.getByRole("heading", { name, exact: true }) });

/** A row of the library. */
export const findRow = (page: Page, name: string): Locator =>
  page.locator("tr", { has: page.getByRole("link", { name, exact: true }) });

export const waitForFocus = (element: Locator) =>
  waitUntil(`${element} has the focus`, () =>
    element.evaluate((found) => found === document.activeElement),
  );

/** By how many pixels the page is too wide. */
export const measureOverflow = (page: Page): Promise<number> =>
  page.evaluate(() => Math.max(0, document.documentElement.scrollWidth - innerWidth));

export async function signIn(page: Page, user: string, password: string): Promise<void> {
  await page.getByLabel("User name").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Sign in" }).click();
}

export async function chooseFiles(page: Page, ...files: string[]): Promise<void> {
  // Playwright cannot answer the dialog that gives file handles, only the older one.
  await page.evaluate("delete window.showOpenFilePicker");
  const dialog = page.waitForEvent("filechooser");
  await page.getByRole("button", { name: "Choose videos" }).click();
  await (await dialog).setFiles(files);
}

/** The position of the video in a card's player. */
export const readPosition = (card: Locator): Promise<number> =>
  card.locator(".player video").evaluate((video: HTMLVideoElement) => video.currentTime);

/** Where the video in a card's player began to play. Unlike its position, this does not move. */
export const readStartPosition = (card: Locator): Promise<number> =>
  card.locator(".player video").evaluate((video: HTMLVideoElement) => video.played.start(0));

export const waitForPosition = (card: Locator, seconds: number) =>
  waitUntil(`it plays past ${seconds} s`, async () => (await readPosition(card)) > seconds);

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** What the accessibility checker axe finds wrong with the page as it is now. */
export async function findAccessibilityViolations(page: Page): Promise<string[]> {
  // An element that is fading in has too little contrast.
  await page.emulateMedia({ reducedMotion: "reduce" });
  // `evaluate` is not subject to the page's Content Security Policy.
  if (!(await page.evaluate(() => "axe" in globalThis))) await page.evaluate(axe);
  return page.evaluate(async () => {
    const checker = (globalThis as unknown as { axe: typeof Axe }).axe;
    // All rules run. This only saves the description of each element that passes.
    const { violations } = await checker.run({ resultTypes: ["violations"] });
    return violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}`));
  });
}
