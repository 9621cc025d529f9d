// The recipes that a person can choose. They are read for each request, so that an operator's
// change applies at once.

import { ApiError } from "./api-error.ts";
import { DEFAULT_RECIPE, keys } from "./records.ts";
import type { Catalog, CatalogEntry } from "./records.ts";
import type { Store } from "./s3.ts";

/**
 * Returns the default recipe first, and the others in the order of their names. Those with captions
 * are left out while captions are turned off.
 */
export async function listAvailableRecipes(
  store: Store,
  buckets: { cluster: string; results: string },
): Promise<CatalogEntry[]> {
  const [json, areCaptionsOn] = await Promise.all([
    store.read(buckets.cluster, keys.RECIPE_CATALOG),
    store.head(buckets.results, keys.CAPTIONS),
  ]);
  if (!json) {
    throw new ApiError(503, "no-recipes", "The cluster has no recipes. Ask your administrator.");
  }

  // An added recipe overrides a shipped one, because a Map keeps the last value of each key.
  const { shipped, added } = JSON.parse(json) as Catalog;
  const byName = new Map([...shipped, ...added].map((recipe) => [recipe.name, recipe]));

  const rank = (recipe: CatalogEntry) => (recipe.name === DEFAULT_RECIPE ? 0 : 1);
  return [...byName.values()]
    .filter((recipe) => areCaptionsOn || !recipe.has_captions)
    .sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
}
