// The recipes that a person can choose. They are read for each request, so that an operator's
// change applies at once.

import { ApiError } from "./api-error.ts";
import { RecordStore, refuseDamaged } from "./record-store.ts";
import { DEFAULT_RECIPE, keys } from "./records.ts";
import type { CatalogEntry } from "./records.ts";
import type { Store } from "./s3.ts";

/**
 * Returns the default recipe first, and the others in the order of their names. Those with captions
 * are left out while captions are turned off.
 */
export async function listAvailableRecipes(
  store: Store,
  buckets: { cluster: string; results: string },
): Promise<CatalogEntry[]> {
  const [catalog, areCaptionsOn] = await Promise.all([
    new RecordStore(store, buckets.cluster).read("Catalog", keys.RECIPE_CATALOG, refuseDamaged),
    store.head(buckets.results, keys.CAPTIONS),
  ]);
  if (!catalog) {
    throw new ApiError(503, "no-recipes", "The cluster has no recipes. Ask your administrator.");
  }

  // An added recipe overrides a shipped one, because a Map keeps the last value of each key.
  const { shipped, added } = catalog;
  const byName = new Map([...shipped, ...added].map((recipe) => [recipe.name, recipe]));

  const rank = (recipe: CatalogEntry) => (recipe.name === DEFAULT_RECIPE ? 0 : 1);
  return [...byName.values()]
    .filter((recipe) => areCaptionsOn || !recipe.has_captions)
    .sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
}
