// The recipes that a person can choose: name and summary of each file in the directory. `ingest`
// validates the files.

import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { DEFAULT_RECIPE } from "./records.ts";
import { keys } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Recipe } from "./schema.ts";

export interface RecipeFile extends Recipe {
  hasCaptions: boolean;
}

/** Without those that make captions, while captions are off. */
export async function offered(all: RecipeFile[], store: Store, bucket: string): Promise<Recipe[]> {
  const isOn = await store.head(bucket, keys.CAPTIONS);
  return all
    .filter((one) => isOn || !one.hasCaptions)
    .map(({ name, summary }) => ({ name, summary }));
}

export async function readRecipes(directory: string): Promise<RecipeFile[]> {
  const names = (await readdir(directory)).flatMap(
    (file) => /^([a-z0-9][a-z0-9-]*)\.yaml$/.exec(file)?.[1] ?? [],
  );
  const recipes = await Promise.all(
    names.map(async (name) => {
      const text = await readFile(path.join(directory, `${name}.yaml`), "utf8");
      const hasCaptions = /^[^#\n]*\bkind:\s*["']?captions\b/m.test(text);
      return { name, summary: summaryOf(text) ?? name, hasCaptions };
    }),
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
