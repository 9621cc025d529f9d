// The recipes that a person can choose: name and summary of each file in the directory. `ingest`
// validates the files.

import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { parse } from "yaml";
import { z } from "zod";
import { log } from "./log.ts";
import { DEFAULT_RECIPE, keys } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Recipe } from "./schema.ts";

export interface RecipeFile extends Recipe {
  hasCaptions: boolean;
}

const RECIPE_FILE_NAME = /^([a-z0-9][a-z0-9-]*)\.yaml$/;

/** The parts of a recipe that the web app needs. */
const RecipeYaml = z.object({
  summary: z.string().optional(),
  outputs: z.array(z.object({ kind: z.string() })),
});

/** Leaves out the recipes with captions while captions are turned off. */
export async function listAvailableRecipes(
  recipes: RecipeFile[],
  store: Store,
  resultsBucket: string,
): Promise<Recipe[]> {
  const areCaptionsOn = await store.head(resultsBucket, keys.CAPTIONS);
  return recipes
    .filter((recipe) => areCaptionsOn || !recipe.hasCaptions)
    .map(({ name, summary }) => ({ name, summary }));
}

/** Returns the default recipe first, and the others in the order of their names. */
export async function readRecipes(directory: string): Promise<RecipeFile[]> {
  const recipes: RecipeFile[] = [];
  for (const file of await readdir(directory)) {
    const name = RECIPE_FILE_NAME.exec(file)?.[1];
    if (name) recipes.push(parseRecipe(name, await readFile(path.join(directory, file), "utf8")));
  }

  const rank = (recipe: Recipe) => (recipe.name === DEFAULT_RECIPE ? 0 : 1);
  return recipes.sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
}

/** Does not throw, because one broken recipe must not keep the service from starting. */
export function parseRecipe(name: string, text: string): RecipeFile {
  try {
    const { summary, outputs } = RecipeYaml.parse(parse(text));
    const hasCaptions = outputs.some(({ kind }) => kind === "captions");
    return { name, summary: summary || name, hasCaptions };
  } catch (error) {
    log.warn("a recipe is not valid", { recipe: name, error });
    return { name, summary: name, hasCaptions: false };
  }
}
