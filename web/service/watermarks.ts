// The images of watermarks. Each is stored under its hash, and S3 deletes it after 90 days.

import { createHash } from "node:crypto";
import { checkEdits, checkImage, sentenceOf } from "./edits.ts";
import { keys } from "./records.ts";
import { Refusal } from "./api-error.ts";
import type { Store } from "./s3.ts";
import type { Edits } from "./schema.ts";

/** For each user. The quota does not count them, so the oldest ones are deleted. */
export const MAX_WATERMARKS = 100;

export class Watermarks {
  readonly #store: Store;
  readonly #bucket: string;

  constructor(store: Store, bucket: string) {
    this.#store = store;
    this.#bucket = bucket;
  }

  /** Returns its hash. */
  async add(owner: string, image: Buffer): Promise<string> {
    const problem = checkImage(image.toString("latin1"));
    if (problem) throw new Refusal(400, "bad-watermark", sentenceOf(problem));
    const sha256 = createHash("sha256").update(image).digest("hex");
    const key = keys.watermark(owner, sha256);
    await this.#store.put(this.#bucket, key, image, "image/png");
    const all = await this.#store.list(this.#bucket, keys.watermark(owner, ""));
    const others = all
      .filter((one) => one.key !== key)
      .sort((a, b) => b.modifiedUnixMs - a.modifiedUnixMs);
    const oldest = others.slice(MAX_WATERMARKS - 1).map((one) => one.key);
    await this.#store.delete(this.#bucket, oldest);
    return sha256;
  }

  /** Refuses edits with which a job of this owner would fail. */
  async check(owner: string, edits: Edits): Promise<void> {
    const problem = checkEdits(edits);
    if (problem) throw new Refusal(400, "bad-edits", sentenceOf(problem));
    const key = edits.watermark && keys.watermark(owner, edits.watermark.image);
    if (key && !(await this.#store.head(this.#bucket, key)))
      throw new Refusal(400, "bad-edits", "The watermark is no longer stored. Choose it again.");
  }
}
