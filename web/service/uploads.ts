// The browser sends files directly to S3. The service begins and completes uploads and signs a URL
// for each part. An upload's name contains its key and S3's upload id. Its size is in its
// reservation (quota.ts).

import { randomUUID } from "node:crypto";
import { keyName } from "./ids.ts";
import { DEFAULT_RECIPE } from "./records.ts";
import { settingsOf, uploadMetadata } from "./job.ts";
import type { JobIndex } from "./job-index.ts";
import type { Quota, Reservation } from "./quota.ts";
import { Refusal } from "./api-error.ts";
import type { Origin, Part, Store } from "./s3.ts";
import type { NewUpload, PartUrl, Upload, UploadedParts } from "./schema.ts";
import { MAX_UPLOAD_GB } from "./upload-limit.ts";

const MIB = 1024 ** 2;
const MIN_PART = 8 * MIB;
/** S3's limit. */
const MAX_PARTS = 10_000;
const URL_SECONDS = 15 * 60;
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

export function partBytes(bytes: number): number {
  return Math.max(MIN_PART, Math.ceil(bytes / MAX_PARTS / MIB) * MIB);
}

interface Place {
  key: string;
  uploadId: string;
}

const GONE =
  "This upload no longer exists on the server. Choose the file again to upload it from the start.";

export class Uploads {
  readonly #store: Store;
  readonly #index: JobIndex;
  readonly #quota: Quota;
  readonly #bucket: string;

  constructor(store: Store, index: JobIndex, quota: Quota, bucket: string) {
    this.#store = store;
    this.#index = index;
    this.#quota = quota;
    this.#bucket = bucket;
  }

  async begin(owner: string, file: NewUpload): Promise<Upload> {
    if (file.bytes === 0)
      throw new Refusal(
        400,
        "empty-file",
        "This file is empty. Check the file and choose it again.",
      );
    if (file.bytes > MAX_UPLOAD_GB * 1e9)
      throw new Refusal(
        413,
        "too-large",
        `This file is larger than ${MAX_UPLOAD_GB} GB. Split it, or make a smaller copy.`,
      );
    const key = `${owner}/${randomUUID()}/${keyName(file.name)}`;
    const type = /^(video|audio|image)\/[\w.+-]+$/.test(file.type)
      ? file.type
      : "application/octet-stream";
    const uploadId = await this.#store.beginUpload(
      this.#bucket,
      key,
      type,
      uploadMetadata(shortened(file.name), file.recipe || DEFAULT_RECIPE, file.edits),
    );
    try {
      await this.#quota.reserve(owner, { key, bytes: file.bytes, upload_id: uploadId });
    } catch (error) {
      await this.#store.abortUpload(this.#bucket, key, uploadId);
      throw error;
    }
    return { upload: nameOf({ key, uploadId }), part_bytes: partBytes(file.bytes) };
  }

  async parts(owner: string, upload: string): Promise<UploadedParts> {
    const parts = await this.#parts(placeOf(owner, upload));
    if (!parts) throw new Refusal(410, "upload-gone", GONE);
    return { parts: parts.map(({ number, bytes }) => ({ number, bytes })) };
  }

  async signPart(
    owner: string,
    upload: string,
    part: { number: number; crc32: string },
    origin: Origin,
  ): Promise<PartUrl> {
    const { key, uploadId } = placeOf(owner, upload);
    const total = await this.#reserved(owner, { key, uploadId });
    const bytes = Math.min(partBytes(total), total - (part.number - 1) * partBytes(total));
    if (bytes <= 0) {
      const problem = `An upload of ${total} bytes has no part ${part.number}.`;
      throw new Refusal(400, "part-unknown", `${problem} Begin a new one with the right size.`);
    }
    const sized = { ...part, bytes };
    const url = await this.#store.signPart(this.#bucket, key, uploadId, sized, URL_SECONDS, origin);
    return { url };
  }

  async abort(owner: string, upload: string): Promise<void> {
    const { key, uploadId } = placeOf(owner, upload);
    // With a forged id, the parts would stay and lose their reservation.
    await this.#abort(owner, (one) => one.key === key && one.upload_id === uploadId);
  }

  /** Also ends uploads that no browser remembers any more. */
  abortAll(owner: string): Promise<void> {
    return this.#abort(owner, () => true);
  }

  async #abort(owner: string, isMeant: (one: Reservation) => boolean): Promise<void> {
    for (const one of (await this.#quota.reservations(owner)).filter(isMeant)) {
      // A copy cannot be stopped, so it keeps its reservation.
      if (one.upload_id === null) continue;
      await this.#store.abortUpload(this.#bucket, one.key, one.upload_id);
      await this.#quota.release(owner, one.key);
    }
  }

  /** Returns the job id. A repeated call returns the same id. */
  async complete(owner: string, upload: string): Promise<string> {
    const place = placeOf(owner, upload);
    const parts = await this.#parts(place);
    if (parts) {
      const bytes = await this.#reserved(owner, place);
      const received = parts.reduce((sum, part) => sum + part.bytes, 0);
      const arrived = `${received} of ${bytes} bytes have arrived.`;
      if (received > bytes) {
        await this.abort(owner, upload);
        throw new Refusal(413, "too-large", `${arrived} Begin a new upload with the right size.`);
      }
      if (received < bytes) {
        throw new Refusal(409, "parts-missing", `${arrived} The upload continues.`);
      }
      await this.#store.completeUpload(this.#bucket, place.key, place.uploadId, parts);
    }
    const head = await this.#store.head(this.#bucket, place.key);
    if (!head) throw new Refusal(410, "upload-gone", GONE);
    const job = await this.#index.register(
      place.key,
      head.etag,
      head.bytes,
      settingsOf(head.metadata),
    );
    await this.#quota.release(owner, place.key);
    return job;
  }

  /** The size that was declared and checked at the beginning. */
  async #reserved(owner: string, { key, uploadId }: Place): Promise<number> {
    const reservations = await this.#quota.reservations(owner);
    const found = reservations.find((one) => one.key === key && one.upload_id === uploadId);
    if (!found) throw new Refusal(410, "upload-gone", GONE);
    return found.bytes;
  }

  #parts({ key, uploadId }: Place): Promise<Part[] | undefined> {
    return this.#store.parts(this.#bucket, key, uploadId);
  }
}

function nameOf(place: Place): string {
  return Buffer.from(`${place.key}\n${place.uploadId}`).toString("base64url");
}

/** The name comes from the client, so its key must be one that `begin` makes for this owner. */
function placeOf(owner: string, upload: string): Place {
  const [key = "", uploadId, ...rest] = Buffer.from(upload, "base64url").toString().split("\n");
  const [, directory = "", name = ""] = key.split("/");
  const isOwn = UUID.test(directory) && key === `${owner}/${directory}/${keyName(name)}`;
  if (!isOwn || !uploadId || rest.length) throw new Refusal(404, "upload-unknown", GONE);
  return { key, uploadId };
}

/** S3 accepts 2 KB of metadata. A longer name keeps its end, because of the extension. */
function shortened(name: string): string {
  let kept = [...name];
  while (encodeURIComponent(kept.join("").toWellFormed()).length > 1500)
    kept = kept.slice(Math.ceil(kept.length / 10));
  return kept.join("");
}
