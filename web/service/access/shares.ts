// Stores share links. A job or a stream has at most one, and is named by its id.

import { randomBytes } from "node:crypto";
import type { Job, NewStreamLink } from "../model/schema.ts";
import { RecordStore } from "../storage/record-store.ts";
import { keys } from "../storage/records.ts";
import type { Share } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import type { Accounts, Caller } from "./accounts.ts";

const SECRET_BYTES = 16;
const DAY_MS = 24 * 3600 * 1000;

export interface ShareTarget {
  id: string;
  owner: string;
  /** Only a job has this. */
  submittedUnixMs?: number;
}

export class Shares {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #records: RecordStore;
  readonly #accounts: Accounts;

  constructor(store: Store, clusterBucket: string, accounts: Accounts) {
    this.#store = store;
    this.#bucket = clusterBucket;
    this.#records = new RecordStore(store, clusterBucket);
    this.#accounts = accounts;
  }

  /** Returns the link with this id, unless it has expired or is revoked. */
  async read(id: string): Promise<Share | undefined> {
    return this.#dropInvalid(await this.#records.read("Share", keys.share(id)));
  }

  /** Like `read`, but it ignores the link of an earlier job with the same id. */
  async find(target: ShareTarget): Promise<Share | undefined> {
    const share = await this.read(target.id);
    return share && isFor(share, target) ? share : undefined;
  }

  /**
   * Applies the options to a valid link, or else creates one. Whatever a stolen token has made or
   * widened ends with that token.
   */
  async ensure(target: ShareTarget, { grant }: Caller, options: NewStreamLink): Promise<Share> {
    await this.#store.put(this.#bucket, keys.share_marker(target.owner, target.id), "");
    return this.#records.update("Share", keys.share(target.id), async (stored) => {
      const valid = await this.#dropInvalid(stored);
      const before = valid && isFor(valid, target) ? valid : createShare(target, grant);
      const share = { ...before };

      const { days, includes_archive } = options;
      if (days !== undefined) share.expires_unix_ms = days && Date.now() + days * DAY_MS;
      if (includes_archive !== undefined) share.includes_archive = includes_archive;

      const isListed = share.grants.some(({ token }) => (token ?? undefined) === grant.token);
      if (isWider(share, before) && !isListed) share.grants = [...share.grants, grant];
      return share;
    });
  }

  delete({ id, owner }: ShareTarget): Promise<void> {
    return this.#records.delete([keys.share(id), keys.share_marker(owner, id)]);
  }

  /** Lists the ids of what the owner has shared. Some of those links may have ended. */
  async listIds(owner: string, after: string, limit: number): Promise<string[]> {
    const prefix = keys.share_marker(owner, "");
    const markers = await this.#store.list(this.#bucket, prefix, { after: prefix + after, limit });
    return markers.map(({ key }) => key.slice(prefix.length));
  }

  async #dropInvalid(share: Share | undefined): Promise<Share | undefined> {
    if (!share || (share.expires_unix_ms ?? Infinity) <= Date.now()) return undefined;
    for (const grant of share.grants) {
      if (await this.#accounts.isRevoked(share.owner, grant)) return undefined;
    }
    return share;
  }
}

function createShare({ owner, submittedUnixMs }: ShareTarget, grant: Caller["grant"]): Share {
  const secret = randomBytes(SECRET_BYTES).toString("base64url");
  return {
    owner,
    secret,
    grants: [grant],
    submitted_unix_ms: submittedUnixMs,
    includes_archive: false,
  };
}

function isWider(share: Share, before: Share): boolean {
  const lastsLonger = (share.expires_unix_ms ?? Infinity) > (before.expires_unix_ms ?? Infinity);
  return lastsLonger || (share.includes_archive && !before.includes_archive);
}

export function isFor(share: Share, { owner, submittedUnixMs }: ShareTarget): boolean {
  return share.owner === owner && (share.submitted_unix_ms ?? undefined) === submittedUnixMs;
}

export function toShareTarget({ job, owner, submitted_unix_ms }: Job): ShareTarget {
  return { id: job, owner, submittedUnixMs: submitted_unix_ms };
}

/** Returns what a job or a stream says about its link. */
export function summarizeShare(id: string, share: Share | undefined): Job["share"] {
  if (!share) return null;
  return { path: `/watch/${id}/${share.secret}`, expires_unix_ms: share.expires_unix_ms ?? null };
}
