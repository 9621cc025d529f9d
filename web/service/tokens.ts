// Tokens for scripts that use the API. The cluster's bucket stores only their hashes.

import { createHash, randomBytes } from "node:crypto";
import type { Caller } from "./accounts.ts";
import { ApiError } from "./api-error.ts";
import { isValidOwner } from "./ids.ts";
import { keys } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Token, TokenWithSecret } from "./schema.ts";

const SECRET_BYTES = 24;
const MAX_TOKENS = 50;
/** A deleted token can still read for at most this long. */
const CACHE_MS = 30_000;
const DAY_MS = 24 * 3600 * 1000;

const hashSecret = (secret: string) => createHash("sha256").update(secret).digest("hex");

export class Tokens {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #cache = new Map<
    string,
    { expiresUnixMs: number; epoch: number; cachedUntilUnixMs: number }
  >();

  constructor(store: Store, clusterBucket: string) {
    this.#store = store;
    this.#bucket = clusterBucket;
  }

  async create(
    { owner: user, grant }: Caller,
    name: string,
    days: number,
  ): Promise<TokenWithSecret> {
    const listed = await this.#store.list(this.#bucket, keys.api_token(user, ""));
    if (listed.length >= MAX_TOKENS) {
      throw new ApiError(
        409,
        "too-many-tokens",
        `You have ${MAX_TOKENS} tokens. Delete one that you no longer need.`,
      );
    }

    const secret = randomBytes(SECRET_BYTES).toString("base64url");
    const now = Date.now();
    const record = { name, created_unix_ms: now, expires_unix_ms: now + days * DAY_MS };
    const stored = JSON.stringify({ ...record, epoch: grant.epoch });
    await this.#store.put(this.#bucket, keys.api_token(user, hashSecret(secret)), stored);
    return { id: hashSecret(secret), ...record, token: `${user}~${secret}` };
  }

  /** Lists the user's tokens, newest first. */
  async list(user: string): Promise<Token[]> {
    const prefix = keys.api_token(user, "");
    const listed = await this.#store.list(this.#bucket, prefix);
    const tokens = await Promise.all(
      listed.map(async ({ key }): Promise<Token[]> => {
        const text = await this.#store.read(this.#bucket, key);
        if (!text) return [];
        const { name, created_unix_ms, expires_unix_ms } = JSON.parse(text) as Token;
        return [{ id: key.slice(prefix.length), name, created_unix_ms, expires_unix_ms }];
      }),
    );
    return tokens.flat().sort((a, b) => b.created_unix_ms - a.created_unix_ms);
  }

  async revoke(user: string, id: string): Promise<void> {
    if (!/^[0-9a-f]{64}$/.test(id)) {
      throw new ApiError(404, "token-unknown", "There is no such token.");
    }
    await this.#store.delete(this.#bucket, [keys.api_token(user, id)]);
    this.#cache.delete(keys.api_token(user, id));
  }

  async revokeAll(user: string): Promise<void> {
    const listed = await this.#store.list(this.#bucket, keys.api_token(user, ""));
    await this.#store.delete(
      this.#bucket,
      listed.map(({ key }) => key),
    );
  }

  /** Returns the token's user, unless it is revoked or expired. The caller must check the epoch. */
  async find(token: string, skipsCache: boolean): Promise<Caller | undefined> {
    const [user = "", secret = "", ...rest] = token.split("~");
    if (!isValidOwner(user) || !secret || rest.length) return undefined;
    const key = keys.api_token(user, hashSecret(secret));
    let cached = this.#cache.get(key);
    if (skipsCache || !cached || cached.cachedUntilUnixMs < Date.now()) {
      const record = JSON.parse((await this.#store.read(this.#bucket, key)) ?? "{}");
      cached = {
        expiresUnixMs: record.expires_unix_ms ?? 0,
        epoch: record.epoch ?? 0,
        cachedUntilUnixMs: Date.now() + CACHE_MS,
      };
      if (this.#cache.size > 10_000) this.#cache.clear();
      this.#cache.set(key, cached);
    }
    if (cached.expiresUnixMs <= Date.now()) return undefined;
    return { owner: user, grant: { epoch: cached.epoch, token: hashSecret(secret) } };
  }
}
