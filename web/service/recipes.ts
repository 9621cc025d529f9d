// The recipes that a person can choose: name and summary of each file in the folder. `ingest`
// validates the files.

import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { DEFAULT_RECIPE } from "./job.ts";
import type { Recipe } from "./schema.ts";

export async function readRecipes(folder: string): Promise<Recipe[]> {
  const names = (await readdir(folder)).flatMap(
    (file) => /^([a-z0-9][a-z0-9-]*)\.yaml$/.exec(file)?.[1] ?? [],
  );
  const recipes = await Promise.all(
    names.map(async (name) => ({
      name,
      summary: summaryOf(await readFile(path.join(folder, `${name}.yaml`), "utf8")) ?? name,
    })),
  );
  // The default one first.
  return recipes.sort(
    (a, b) =>
      Number(b.name === DEFAULT_RECIPE) - Number(a.name === DEFAULT_RECIPE) ||
      a.name.localeCompare(b.name),
  );
}

/** `summary` is a plain or quoted text on one line. */
function summaryOf(text: string): string | undefined {
  const value = /^summary:\s*(.+?)\s*$/m.exec(text)?.[1];
  return value?.replace(/^"(.*)"$/, "$1").replace(/^'(.*)'$/, "$1");
}
