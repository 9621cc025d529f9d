// Job ids and object keys, as docs/reference/storage.md and pipeline/jobs define them.

import { createHash } from "node:crypto";
import { SHARED } from "./records.ts";
import type { Broadcast, Submitted } from "./records.ts";

const JOB = /^[0-9a-f]{20}$/;

/** What is made of an upload. */
export type Settings = Pick<Submitted, "recipe" | "edits">;

export function jobId(bucket: string, key: string, etag: string, settings: Settings): string {
  const edits = settings.edits ? [settings.edits] : [];
  return hashFields([bucket, key, etag, settings.recipe, ...edits]);
}

export function broadcastJobId({ owner, stream, started_unix_ms }: Broadcast): string {
  return hashFields(["broadcast", `${owner}/${stream}`, String(started_unix_ms)]);
}

function hashFields(fields: string[]): string {
  return createHash("sha256").update(fields.join("\0")).digest("hex").slice(0, 20);
}

export function isJobId(text: string): boolean {
  return JOB.test(text);
}

export const shareKey = (job: string) => `web/shares/${job}.json`;

/** An upload's key is OWNER/UUID/FILE. */
export function ownerOf(key: string): string {
  const slash = key.indexOf("/");
  return slash > 0 ? key.slice(0, slash) : SHARED;
}

/** Everybody sees the videos of the owner `shared`. */
export function isVisible(job: { owner: string }, user: string): boolean {
  return job.owner === user || job.owner === SHARED;
}

export function isOwner(name: string): boolean {
  return /^(?!\.)[A-Za-z0-9._-]{1,64}(?<!\.)$/.test(name);
}

/** The file's name as part of a key. Keeps only characters that all S3 clients encode alike. */
export function keyName(name: string): string {
  const kept = [...name]
    .map((c) => (/[A-Za-z0-9._-]/.test(c) ? c : "_"))
    .slice(-150)
    .join("");
  return /[^.]/.test(kept) ? kept : "video";
}

/** The original name, for the object's metadata. The key has only `keyName`. */
export function encodedName(name: string): string {
  return encodeURIComponent(name.toWellFormed()).replace(
    /[!'()*~]/g,
    (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

/** The original name of the file. */
export function fileName(key: string, metadata: Record<string, string>): string {
  const encoded = metadata["vp-name"];
  if (encoded) {
    try {
      return decodeURIComponent(encoded);
    } catch {
      // Written by another client, not percent-encoded.
      return encoded;
    }
  }
  return key.slice(key.lastIndexOf("/") + 1) || key;
}
