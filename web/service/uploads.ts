// Multipart uploads, which go from the browser directly to S3. The service begins and completes
// them, and signs a URL for each part. Clients refer to an upload by a handle that contains its key
// and S3's upload id. Its size is kept in its reservation (quota.ts).

import { randomUUID } from "node:crypto";
import { ApiError } from "./api-error.ts";
import { sanitizeFileName } from "./ids.ts";
import { buildUploadMetadata } from "./job.ts";
import type { JobIndex } from "./job-index.ts";
import { measureAgeMs } from "./quota.ts";
import type { Quota } from "./quota.ts";
import type { Reservation } from "./records.ts";
import type { CatalogEntry } from "./records.ts";
import type { Origin, Part, Store } from "./s3.ts";
import type { NewUpload, PartUrl, Upload, UploadedParts } from "./schema.ts";
import { MAX_UPLOAD_GB } from "./upload-limit.ts";

const MIB = 1024 ** 2;
const MIN_PART_BYTES = 8 * MIB;
/** S3 allows at most this many parts in one upload. */
const MAX_PARTS = 10_000;
const URL_SECONDS = 15 * 60;
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

export function choosePartBytes(bytes: number): number {
  return Math.max(MIN_PART_BYTES, Math.ceil(bytes / MAX_PARTS / MIB) * MIB);
}

interface MultipartUpload {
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

  async begin(owner: string, file: NewUpload, recipe: CatalogEntry): Promise<Upload> {
    if (file.bytes === 0) {
      throw new ApiError(
        400,
        "empty-file",
        "This file is empty. Check the file and choose it again.",
      );
    }
    if (file.bytes > MAX_UPLOAD_GB * 1e9) {
      throw new ApiError(
        413,
        "too-large",
        `This file is larger than ${MAX_UPLOAD_GB} GB. Split it, or make a smaller copy.`,
      );
    }

    const key = `${owner}/${randomUUID()}/${sanitizeFileName(file.name)}`;
    const type = /^(video|audio|image)\/[\w.+-]+$/.test(file.type)
      ? file.type
      : "application/octet-stream";
    const uploadId = await this.#store.beginUpload(
      this.#bucket,
      key,
      type,
      buildUploadMetadata(shortenFileName(file.name), recipe, file.edits),
    );
    try {
      await this.#quota.reserve(owner, { key, bytes: file.bytes, upload_id: uploadId });
    } catch (error) {
      await this.#store.abortUpload(this.#bucket, key, uploadId);
      throw error;
    }
    return { upload: encodeHandle({ key, uploadId }), part_bytes: choosePartBytes(file.bytes) };
  }

  async parts(owner: string, handle: string): Promise<UploadedParts> {
    const parts = await this.#listParts(decodeHandle(owner, handle));
    if (!parts) throw new ApiError(410, "upload-gone", GONE);
    return { parts: parts.map(({ number, bytes }) => ({ number, bytes })) };
  }

  async signPart(
    owner: string,
    handle: string,
    part: { number: number; crc32: string },
    origin: Origin,
  ): Promise<PartUrl> {
    const { key, uploadId } = decodeHandle(owner, handle);
    const { bytes: totalBytes } = await this.#readReservation(owner, { key, uploadId });
    const partBytes = choosePartBytes(totalBytes);
    const offset = (part.number - 1) * partBytes;
    const bytes = Math.min(partBytes, totalBytes - offset);
    if (bytes <= 0) {
      const problem = `An upload of ${totalBytes} bytes has no part ${part.number}.`;
      throw new ApiError(400, "part-unknown", `${problem} Begin a new one with the right size.`);
    }

    const sized = { ...part, bytes };
    const url = await this.#store.signPart(this.#bucket, key, uploadId, sized, URL_SECONDS, origin);
    return { url };
  }

  async abort(owner: string, handle: string): Promise<void> {
    const { key, uploadId } = decodeHandle(owner, handle);
    // The id must match too, or a forged one would release the reservation and keep the parts.
    await this.#abortMatching(
      owner,
      (reservation) => reservation.key === key && reservation.upload_id === uploadId,
    );
  }

  /** Aborts all uploads of the owner, including those that no browser remembers. */
  abortAll(owner: string): Promise<void> {
    return this.#abortMatching(owner, () => true);
  }

  async #abortMatching(
    owner: string,
    matches: (reservation: Reservation) => boolean,
  ): Promise<void> {
    for (const reservation of (await this.#quota.listReservations(owner)).filter(matches)) {
      // A copy cannot be stopped, so it keeps its reservation.
      if (!reservation.upload_id) continue;
      await this.#store.abortUpload(this.#bucket, reservation.key, reservation.upload_id);
      await this.#quota.release(owner, reservation.key);
    }
  }

  /** Returns the job id. A repeated call returns the same id. */
  async complete(owner: string, handle: string): Promise<string> {
    const multipart = decodeHandle(owner, handle);
    const parts = await this.#listParts(multipart);
    let reservation: Reservation | undefined;
    if (parts) {
      reservation = await this.#readReservation(owner, multipart);
      const { bytes } = reservation;
      const received = parts.reduce((sum, part) => sum + part.bytes, 0);
      const arrived = `${received} of ${bytes} bytes have arrived.`;
      if (received > bytes) {
        await this.abort(owner, handle);
        throw new ApiError(413, "too-large", `${arrived} Begin a new upload with the right size.`);
      }
      if (received < bytes) {
        throw new ApiError(409, "parts-missing", `${arrived} The upload continues.`);
      }
      await this.#store.completeUpload(this.#bucket, multipart.key, multipart.uploadId, parts);
    }

    const uploadMs = reservation && measureAgeMs(reservation);
    const job = await this.#index.register(multipart.key, uploadMs);
    if (!job) throw new ApiError(410, "upload-gone", GONE);
    await this.#quota.release(owner, multipart.key);
    return job;
  }

  /** It has the size that was declared, and checked against the quota, when the upload began. */
  async #readReservation(owner: string, { key, uploadId }: MultipartUpload): Promise<Reservation> {
    const reservations = await this.#quota.listReservations(owner);
    const match = reservations.find(
      (reservation) => reservation.key === key && reservation.upload_id === uploadId,
    );
    if (!match) throw new ApiError(410, "upload-gone", GONE);
    return match;
  }

  #listParts({ key, uploadId }: MultipartUpload): Promise<Part[] | undefined> {
    return this.#store.listParts(this.#bucket, key, uploadId);
  }
}

function encodeHandle(multipart: MultipartUpload): string {
  return Buffer.from(`${multipart.key}\n${multipart.uploadId}`).toString("base64url");
}

/** The handle comes from the client, so its key must be one that `begin` makes for this owner. */
function decodeHandle(owner: string, handle: string): MultipartUpload {
  const [key = "", uploadId, ...rest] = Buffer.from(handle, "base64url").toString().split("\n");
  const [, directory = "", name = ""] = key.split("/");
  const isOwn = UUID.test(directory) && key === `${owner}/${directory}/${sanitizeFileName(name)}`;
  if (!isOwn || !uploadId || rest.length) throw new ApiError(404, "upload-unknown", GONE);
  return { key, uploadId };
}

/** S3 accepts 2 KB of metadata. A longer name keeps its end, because of the extension. */
function shortenFileName(name: string): string {
  let characters = [...name];
  while (encodeURIComponent(characters.join("").toWellFormed()).length > 1500) {
    characters = characters.slice(Math.ceil(characters.length / 10));
  }
  return characters.join("");
}
