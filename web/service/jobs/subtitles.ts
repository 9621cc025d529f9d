// The subtitle files of new jobs, as in pipeline/store/src/jobs/subtitles.rs. Those of a video
// are stored together under their hash, and S3 deletes them after 90 days. A job has its own copy.

import { z } from "zod";
import { ApiError } from "../common/api-error.ts";
import { SubtitleFile } from "../model/schema.ts";
import type { Job } from "../model/schema.ts";
import { checkSubtitles } from "../model/subtitles.ts";
import { sha256 } from "../storage/ids.ts";
import { keys } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";

/** The quota does not count these, so a user's oldest ones are deleted beyond both limits. */
const MAX_BUNDLES = 1000;
const MAX_STORED_BYTES = 200e6;

/** `vpctl` and batches accept longer names than the API. */
const StoredFile = SubtitleFile.extend({ name: z.string(), is_added: z.boolean().optional() });
const Bundle = z.object({ files: z.array(StoredFile) });

export class Subtitles {
  readonly #store: Store;
  readonly #bucket: string;

  constructor(store: Store, bucket: string) {
    this.#store = store;
    this.#bucket = bucket;
  }

  /** Stores the files of one video, and returns the SHA-256 by which a job names them. */
  async add(owner: string, files: SubtitleFile[]): Promise<string> {
    const problem = checkSubtitles(
      files.map(({ name, base64 }) => ({ name, size: Buffer.byteLength(base64, "base64") })),
    );
    if (problem) throw new ApiError(400, "bad-subtitles", problem);

    const json = JSON.stringify({ files });
    const id = sha256(json);
    await this.#store.put(this.#bucket, keys.subtitles(owner, id), json);
    await this.#deleteOldest(owner, keys.subtitles(owner, id));
    return id;
  }

  async #deleteOldest(owner: string, newestKey: string): Promise<void> {
    const bundles = await this.#store.list(this.#bucket, keys.subtitles(owner, ""));
    const others = bundles
      .filter(({ key }) => key !== newestKey)
      .sort((a, b) => b.modifiedUnixMs - a.modifiedUnixMs);

    let keptBytes = 0;
    const oldest = others.filter(({ bytes }, index) => {
      keptBytes += bytes;
      return index >= MAX_BUNDLES - 1 || keptBytes > MAX_STORED_BYTES;
    });
    await this.#store.delete(
      this.#bucket,
      oldest.map(({ key }) => key),
    );
  }

  /** Refuses an id with which a job of this owner would fail. */
  async validate(owner: string, id: string | undefined): Promise<void> {
    if (id && !(await this.#store.head(this.#bucket, keys.subtitles(owner, id)))) {
      const message = "The subtitle files are no longer stored. Choose them again.";
      throw new ApiError(400, "bad-subtitles", message);
    }
  }

  /** Stores the files of a job again, with any that are added. Returns undefined if it has none. */
  async renew({ job, owner }: Job, added: SubtitleFile[] = []): Promise<string | undefined> {
    const json = await this.#store.read(this.#bucket, keys.job_subtitles(job));
    const isKept = (old: SubtitleFile) =>
      !added.some(({ name, language }) => name === old.name && language === old.language);
    const kept = json ? Bundle.parse(JSON.parse(json)).files.filter(isKept) : [];

    const files = [...kept, ...added.map((file) => ({ ...file, is_added: true }))];
    return files.length ? this.add(owner, files) : undefined;
  }
}
