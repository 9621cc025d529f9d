// What a user may store and start. Each upload and each retry reserves its bytes first.
//
// All reservations of a user are one object, which is replaced with a conditional write. So calls
// at the same time cannot exceed a limit together, also not in different instances of the service.
// pipeline/live/src/quota.rs applies the same limits to broadcasts.

import type { Accounts } from "./accounts.ts";
import { jobId } from "./ids.ts";
import { settingsOf } from "./job.ts";
import type { JobIndex } from "./job-index.ts";
import type { Marker } from "./markers.ts";
import { keys } from "./records.ts";
import { Refusal } from "./api-error.ts";
import type { Store } from "./s3.ts";
import type { SharedSettings } from "./shared-settings.ts";

/** As the lifecycle rule that aborts uploads (docs/reference/storage.md). */
const RESERVED_MS = 3 * 24 * 3600 * 1000;
const RETRY_AFTER_S = 15;
/** So many of an owner's newest jobs are always counted. With `STEP`, they fit in one listing. */
const NEWEST = 500;
/** The sum of the older ones is written again after so many new jobs. */
const STEP = 250;
/** All jobs are counted again after this time, and before an upload is refused. */
const SUM_MS = 24 * 3600 * 1000;

export interface Reservation {
  /** In the uploads bucket. */
  key: string;
  bytes: number;
  /** S3's id of the multipart upload. Null: a copy for a retry. */
  upload_id: string | null;
  expires_unix_ms: number;
}

interface Stored {
  /** Gives each version another ETag, also if it has the same reservations as an earlier one. */
  version: number;
  reservations: Reservation[];
}

/** The sum of the older markers with one prefix. A deletion makes it too high. */
interface Sum {
  /** Key of the newest marker that it covers. */
  from: string;
  bytes: number;
  counted_unix_ms: number;
}

interface Usage {
  /** Of originals, results and unfinished uploads. */
  bytes: number;
  unfinished: Reservation[];
  isExact: boolean;
}

interface Needs {
  store: Store;
  index: JobIndex;
  accounts: Accounts;
  settings: SharedSettings;
  buckets: { cluster: string; uploads: string };
}

export class Quota {
  readonly #needs: Needs;

  constructor(needs: Needs) {
    this.#needs = needs;
  }

  /** Null: no limit. */
  async bytesAllowed(owner: string): Promise<number | null> {
    const { quotaBytes } = await this.#needs.accounts.limits(owner);
    if (quotaBytes !== undefined) return quotaBytes;
    return (await this.#needs.settings.read()).limits.quota_gb * 1e9 || null;
  }

  async usage(owner: string): Promise<Usage> {
    return this.#usage(owner, await this.reservations(owner));
  }

  async reservations(owner: string): Promise<Reservation[]> {
    const text = await this.#needs.store.read(
      this.#needs.buckets.cluster,
      keys.reservations(owner),
    );
    return current(text ? JSON.parse(text) : undefined);
  }

  /** Throws a refusal if the owner would exceed a limit. */
  async reserve(owner: string, wanted: Omit<Reservation, "expires_unix_ms">): Promise<void> {
    const { limits } = await this.#needs.settings.read();
    const quota = await this.bytesAllowed(owner);
    await this.#change(owner, async (reservations) => {
      let usage = await this.#usage(owner, reservations);
      if (quota !== null && usage.bytes + wanted.bytes > quota && !usage.isExact) {
        const sums = [keys.owned_by(owner), keys.output_sizes(owner)].map(sumKey);
        await this.#needs.store.delete(this.#needs.buckets.cluster, sums);
        usage = await this.#usage(owner, reservations);
      }
      const { bytes, unfinished } = usage;
      if (quota !== null && bytes + wanted.bytes > quota) {
        throw overQuota(wanted.bytes, Math.max(0, quota - bytes), quota, unfinished.length > 0);
      }
      if (unfinished.length >= limits.open_uploads) {
        const problem = `You have ${unfinished.length} unfinished uploads.`;
        const next = "Finish one, or discard them in the menu.";
        throw new Refusal(409, "too-many-uploads", `${problem} ${next}`);
      }
      const openJobs = (await this.#needs.index.open()).filter((job) => job.owner === owner).length;
      // Each reservation becomes a job without another check.
      if (openJobs + unfinished.length >= limits.open_jobs) {
        const problem = `You have ${limits.open_jobs} videos in progress. Wait until one is done.`;
        throw new Refusal(429, "too-many-jobs", problem, RETRY_AFTER_S);
      }
      return [...unfinished, { ...wanted, expires_unix_ms: Date.now() + RESERVED_MS }];
    });
  }

  /** Call it after the job is registered, or after its upload was aborted. */
  async release(owner: string, key: string): Promise<void> {
    await this.#change(owner, async (all) => all.filter((one) => one.key !== key));
  }

  /** `reservations` must be read first: then an upload that ends meanwhile is counted once. */
  async #usage(owner: string, reservations: Reservation[]): Promise<Usage> {
    const { store, buckets } = this.#needs;
    const [uploads, results] = await Promise.all([
      this.#count(keys.owned_by(owner)),
      this.#count(keys.output_sizes(owner)),
    ]);
    const unfinished: Reservation[] = [];
    for (const one of reservations) {
      // A reservation stays for a moment after its job exists, or longer if the service dies.
      const same = uploads.markers.filter(({ bytes }) => bytes === one.bytes);
      const head = same.length ? await store.head(buckets.uploads, one.key) : undefined;
      const id = head && jobId(buckets.uploads, one.key, head.etag, settingsOf(head.metadata));
      if (!same.some(({ job }) => job === id)) unfinished.push(one);
    }
    const stored = [uploads, results].flatMap(({ markers, older }) =>
      [markers, older ?? []].flat(),
    );
    const isExact = !uploads.older && !results.older;
    return { bytes: total(stored) + total(unfinished), unfinished, isExact };
  }

  /** The newest markers with this prefix, and the sum of the others. */
  async #count(prefix: string): Promise<{ markers: Marker[]; older: Sum | undefined }> {
    const { store, index, buckets } = this.#needs;
    const text = await store.read(buckets.cluster, sumKey(prefix));
    const sum = text ? (JSON.parse(text) as Sum) : undefined;
    const markers: Marker[] = [];
    let older: Sum | undefined;
    for await (const marker of index.markers(prefix)) {
      if (sum && marker.key >= sum.from && sum.counted_unix_ms > Date.now() - SUM_MS) {
        older = sum;
        break;
      }
      markers.push(marker);
    }
    if (markers.length >= NEWEST + STEP) {
      const next: Sum = {
        from: markers[NEWEST]!.key,
        bytes: (older?.bytes ?? 0) + total(markers.slice(NEWEST)),
        counted_unix_ms: older?.counted_unix_ms ?? Date.now(),
      };
      await store.put(buckets.cluster, sumKey(prefix), JSON.stringify(next));
    }
    return { markers, older };
  }

  #change(owner: string, change: (all: Reservation[]) => Promise<Reservation[]>) {
    const { store, buckets } = this.#needs;
    return store.update<Stored>(buckets.cluster, keys.reservations(owner), async (old) => ({
      version: (old?.version ?? 0) + 1,
      reservations: await change(current(old)),
    }));
  }
}

const sumKey = (prefix: string) => `web/usage/${prefix}sum.json`;
const total = (all: { bytes: number }[]) => all.reduce((sum, one) => sum + one.bytes, 0);

function current(stored: Stored | undefined): Reservation[] {
  return (stored?.reservations ?? []).filter((one) => one.expires_unix_ms > Date.now());
}

function overQuota(bytes: number, left: number, quota: number, hasUnfinished: boolean): Refusal {
  const [wanted, free, all] = [bytes, left, quota].map((one) => `${(one / 1e9).toFixed(1)} GB`);
  const problem = `This video has ${wanted}, and ${free} of your ${all} are left.`;
  const more = hasUnfinished ? ", or discard unfinished uploads in the menu" : "";
  return new Refusal(413, "over-quota", `${problem} Delete videos that you no longer need${more}.`);
}
