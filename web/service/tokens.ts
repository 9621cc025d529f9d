// Tokens for scripts that use the API. The cluster's bucket stores only their hashes.

import { createHash, randomBytes } from "node:crypto";
import type { Caller } from "./accounts.ts";
import { isOwner } from "./ids.ts";
import { keys } from "./records.ts";
import { Refusal } from "./api-error.ts";
import type { Store } from "./s3.ts";
import type { MadeToken, Token } from "./schema.ts";

const SECRET_BYTES = 24;
const MAX_TOKENS = 50;
/** A deleted token can still read for at most this long. */
const CACHE_MS = 30_000;
const DAY_MS = 24 * 3600 * 1000;

const idOf = (secret: string) => createHash("sha256").update(secret).digest("hex");

export class Tokens {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #known = new Map<string, { expires: number; epoch: number; until: number }>();

  constructor(store: Store, clusterBucket: string) {
    this.#store = store;
    this.#bucket = clusterBucket;
  }

  async make({ owner: user, grant }: Caller, name: string, days: number): Promise<MadeToken> {
    const listed = await this.#store.list(this.#bucket, keys.api_token(user, ""));
    if (listed.length >= MAX_TOKENS) {
      throw new Refusal(
        409,
        "too-many-tokens",
        `You have ${MAX_TOKENS} tokens. Delete one that you no longer need.`,
      );
    }
    const secret = randomBytes(SECRET_BYTES).toString("base64url");
    const now = Date.now();
    const record = { name, created_unix_ms: now, expires_unix_ms: now + days * DAY_MS };
    const stored = JSON.stringify({ ...record, epoch: grant.epoch });
    await this.#store.put(this.#bucket, keys.api_token(user, idOf(secret)), stored);
    return { id: idOf(secret), ...record, token: `${user}~${secret}` };
  }

  /** The newest first. */
  async list(user: string): Promise<Token[]> {
    const prefix = keys.api_token(user, "");
    const listed = await this.#store.list(this.#bucket, prefix);
    const read = await Promise.all(
      listed.map(async ({ key }): Promise<Token[]> => {
        const text = await this.#store.read(this.#bucket, key);
        if (!text) return [];
        const { name, created_unix_ms, expires_unix_ms } = JSON.parse(text) as Token;
        return [{ id: key.slice(prefix.length), name, created_unix_ms, expires_unix_ms }];
      }),
    );
    return read.flat().sort((a, b) => b.created_unix_ms - a.created_unix_ms);
  }

  async end(user: string, id: string): Promise<void> {
    if (!/^[0-9a-f]{64}$/.test(id))
      throw new Refusal(404, "token-unknown", "There is no such token.");
    await this.#store.delete(this.#bucket, [keys.api_token(user, id)]);
    this.#known.delete(keys.api_token(user, id));
  }

  async endAll(user: string): Promise<void> {
    const listed = await this.#store.list(this.#bucket, keys.api_token(user, ""));
    await this.#store.delete(
      this.#bucket,
      listed.map(({ key }) => key),
    );
  }

  /** Whose token this is, unless it is deleted or has expired. Its epoch is not checked yet. */
  async find(token: string, skipsCache: boolean): Promise<Caller | undefined> {
    const [user = "", secret = "", ...rest] = token.split("~");
    if (!isOwner(user) || !secret || rest.length) return undefined;
    const key = keys.api_token(user, idOf(secret));
    let known = this.#known.get(key);
    if (skipsCache || !known || known.until < Date.now()) {
      const record = JSON.parse((await this.#store.read(this.#bucket, key)) ?? "{}");
      known = {
        expires: record.expires_unix_ms ?? 0,
        epoch: record.epoch ?? 0,
        until: Date.now() + CACHE_MS,
      };
      if (this.#known.size > 10_000) this.#known.clear();
      this.#known.set(key, known);
    }
    if (known.expires <= Date.now()) return undefined;
    return { owner: user, grant: { epoch: known.epoch, token: idOf(secret) } };
  }
}
