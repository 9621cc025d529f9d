// Jobs for single objects in the operator's own buckets, which only administrators may submit.

import { randomUUID } from "node:crypto";
import type { Accounts } from "../access/accounts.ts";
import { ApiError } from "../common/api-error.ts";
import { computeImportJobId } from "../storage/ids.ts";
import { formatUrl } from "../storage/input.ts";
import { RecordStore, refuseDamaged } from "../storage/record-store.ts";
import { keys } from "../storage/records.ts";
import type { Location, Submitted } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import type { JobIndex } from "./job-index.ts";
import type { Quota } from "./quota.ts";

/** `Location::validate` in pipeline/jobs has the same limit. */
const MAX_PREFIX_BYTES = 890;

export interface ImportRequest extends Pick<
  Submitted,
  "recipe" | "recipe_version" | "edits" | "subtitles" | "media_of" | "metadata"
> {
  /** Both are written as s3://BUCKET/PATH. */
  source: string;
  destination: string | undefined;
}

interface Dependencies {
  store: Store;
  index: JobIndex;
  accounts: Accounts;
  quota: Quota;
  buckets: { uploads: string; results: string; cluster: string };
}

export class Imports {
  readonly #dependencies: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#dependencies = dependencies;
  }

  /** Returns the id of the job, which is the same for the same `request`. */
  async submit(
    owner: string,
    wanted: ImportRequest,
    request: string = randomUUID(),
  ): Promise<string> {
    const { store, index, accounts, quota, buckets } = this.#dependencies;
    await accounts.requireAdmin(owner);
    const job = computeImportJobId(owner, request);
    if (await index.get(job)) return job;

    const { bucket, prefix: key } = parseUrl("source", wanted.source);
    const destination =
      wanted.destination === undefined ? undefined : parseDirectory(wanted.destination);
    await this.#checkAccess({ bucket, prefix: key }, destination);

    const object = await store.findListed(bucket, key);
    if (!object?.bytes) {
      const problem = "does not exist, is empty, or is not in the cluster's account and region.";
      throw new ApiError(404, "source-unknown", `${wanted.source} ${problem}`);
    }
    const source = { bucket, key, etag: object.etag, size: object.bytes };
    const submitted: Submitted = {
      ...wanted,
      job,
      owner,
      request,
      source,
      destination,
      submitted_unix_ms: Date.now(),
    };

    await quota.whileReserved(owner, `${owner}/${job}`, 0, async () => {
      // The S3 event of the reference begins the job, so the job never exists without one.
      await store.putIfAbsent(buckets.results, keys.reference(job), JSON.stringify(submitted));
      await index.submit(submitted);
    });
    return job;
  }

  /** The rules are those for batches, in pipeline/store/src/batches/start.rs. */
  async #checkAccess(source: Location, destination: Location | undefined): Promise<void> {
    const { store, buckets } = this.#dependencies;
    const records = new RecordStore(store, buckets.cluster);
    const access = await records.read("BatchAccess", keys.BATCH_ACCESS, refuseDamaged);

    const check = (location: Location, allowed: Location[] | undefined, setting: string) => {
      const isOwnBucket = Object.values(buckets).includes(location.bucket);
      const isAllowed = !allowed || allowed.some((directory) => contains(directory, location));
      if (isAllowed && !isOwnBucket) return;
      const message = `${formatUrl(location)} is not within the cluster's ${setting}.`;
      throw new ApiError(403, "location-forbidden", message);
    };
    check(source, access?.sources, "batch_sources");
    if (!destination) return;

    check(destination, access?.destinations, "batch_destinations");
    if (contains(destination, source)) {
      throw new ApiError(400, "bad-request", "destination: its outputs could replace the source.");
    }
  }
}

function contains(directory: Location, other: Location): boolean {
  return directory.bucket === other.bucket && other.prefix.startsWith(directory.prefix);
}

/** Browsers and some S3 servers would resolve a part that is empty, `.` or `..`. */
function parseUrl(field: string, url: string): Location {
  const [, bucket, prefix = ""] = /^s3:\/\/([a-z0-9.-]{3,63})(?:\/(\P{Cc}*))?$/u.exec(url) ?? [];
  const isAmbiguous = /(^|\/)(\/|\.\.?(\/|$))/.test(prefix);
  if (bucket && !isAmbiguous && prefix.isWellFormed()) return { bucket, prefix };

  const rule = "expected s3://BUCKET/PATH, of which no part is empty, . or ..";
  throw new ApiError(400, "bad-request", `${field}: ${rule}`);
}

function parseDirectory(url: string): Location {
  const directory = parseUrl("destination", url.endsWith("/") ? url : `${url}/`);
  if (Buffer.byteLength(directory.prefix) <= MAX_PREFIX_BYTES) return directory;
  throw new ApiError(400, "bad-request", `destination: expected at most ${MAX_PREFIX_BYTES} bytes`);
}
