// How the browser tests find their browser.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { findChromium } from "./support/browser.ts";

test("the best browser on the PATH is used, unless CHROMIUM names another", (context) => {
  const directory = mkdtempSync(join(tmpdir(), "vp-browsers-"));
  context.after(() => rmSync(directory, { recursive: true }));
  const PATH = `/nonexistent:${directory}`;
  assert.throws(() => findChromium({ PATH }), /set CHROMIUM/);

  for (const name of ["chromium-browser", "chromium", "chromium-headless-shell"]) {
    writeFileSync(join(directory, name), "");
    assert.equal(findChromium({ PATH }), join(directory, name));
  }

  const CHROMIUM = join(directory, "chromium");
  assert.equal(findChromium({ PATH, CHROMIUM }), CHROMIUM);
});
