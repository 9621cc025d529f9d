// On a running region of machines, which `eval "$(vpctl dev env)"` names.
// `make test` runs this as a scenario of tests/system/tests/machines.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import path from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { chooseFiles, newPage, openBrowser, signIn } from "./support/browser.ts";
import { DEADLINE_MS } from "./support/deadline.ts";

const { VP_WEB_URL = "", VP_WEB_USER = "", VP_WEB_PASSWORD = "", VP_COMPONENTS = "" } = process.env;
const kubectl = (...args: string[]) =>
  promisify(execFile)(path.join(VP_COMPONENTS, "kubernetes/bin/kubectl"), args);

const browser = await openBrowser();
after(() => browser.close());

async function replaceAllPods(): Promise<void> {
  const old = (await kubectl("get", "pods", "--selector=app=web", "--output=name")).stdout;
  await kubectl("rollout", "restart", "deployment/web");
  await kubectl("wait", "--for=delete", `--timeout=${DEADLINE_MS}ms`, ...old.trim().split("\n"));
}

test("an upload that old pods began is completed by new ones", async () => {
  const page = await newPage(browser);
  await page.goto(VP_WEB_URL);
  await signIn(page, VP_WEB_USER, VP_WEB_PASSWORD);
  await page.getByRole("link", { name: "Cluster" }).click();
  for (const name of ["kubernetes", "redis-1", "redis-2", "web"]) {
    await page.getByLabel("Instances in").getByText(name, { exact: true }).first().waitFor();
  }
  await page.getByText("All instances and services").click();
  await page.getByLabel("Services in").getByText("etcd-1").first().waitFor();
  await page.getByRole("link", { name: "Videos" }).click();

  let replaced: Promise<void> | undefined;
  await page.route(/partNumber=/, async (route) => {
    await (replaced ??= replaceAllPods());
    await route.continue();
  });
  const completed = page.waitForResponse(/\/complete$/);
  await chooseFiles(page, path.join(VP_COMPONENTS, "samples/clip-10s.mp4"));
  assert.ok((await completed).ok());
  assert.ok(replaced, "no part waited for the update");
});
