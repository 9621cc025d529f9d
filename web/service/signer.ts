// Signs cookies, because their owners can change them.

import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import type { Store } from "./s3.ts";

const KEY = "web/session-key";

export class Signer {
  readonly #store: Store;
  readonly #bucket: string;
  #key: Promise<string> | undefined;

  constructor(store: Store, clusterBucket: string) {
    this.#store = store;
    this.#bucket = clusterBucket;
  }

  /** The first field names the purpose, so that a signature is valid for no other one. */
  async sign(fields: string[]): Promise<string> {
    this.#key ??= this.#readKey().catch((error) => {
      this.#key = undefined;
      throw error;
    });
    return createHmac("sha256", await this.#key)
      .update(fields.join("\0"))
      .digest("base64url");
  }

  async verify(fields: string[], signature: string): Promise<boolean> {
    const actual = Buffer.from(signature);
    const expected = Buffer.from(await this.sign(fields));
    return actual.length === expected.length && timingSafeEqual(actual, expected);
  }

  /** The first instance of the service makes the key, the others read it. */
  async #readKey(): Promise<string> {
    await this.#store.putIfAbsent(this.#bucket, KEY, randomBytes(32).toString("base64url"));
    const key = await this.#store.read(this.#bucket, KEY);
    if (!key) throw new Error("the session key cannot be read back");
    return key;
  }
}
