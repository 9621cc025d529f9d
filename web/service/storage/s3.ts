// The S3 client. Only this file and credentials.ts import the AWS SDK.

import type { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import {
  AbortMultipartUploadCommand,
  CompleteMultipartUploadCommand,
  CopyObjectCommand,
  CreateMultipartUploadCommand,
  DeleteObjectsCommand,
  GetObjectCommand,
  HeadObjectCommand,
  ListObjectsV2Command,
  ListPartsCommand,
  PutObjectCommand,
  S3Client,
  S3ServiceException,
  UploadPartCommand,
  UploadPartCopyCommand,
} from "@aws-sdk/client-s3";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";
import { createCredentialProvider } from "./credentials.ts";

/** S3 lists or deletes at most so many objects in one request. */
const PAGE_KEYS = 1000;

export interface ListedObject {
  key: string;
  etag: string;
  bytes: number;
  modifiedUnixMs: number;
}

interface ListOptions {
  /** Lists only the keys that sort after this one. */
  after?: string;
  limit?: number;
}

export interface Part {
  number: number;
  bytes: number;
  etag: string;
  crc32: string | undefined;
}

export interface ObjectHead {
  etag: string;
  bytes: number;
  modifiedUnixMs: number;
  contentType?: string | undefined;
  metadata: Record<string, string>;
}

/** How a browser should treat an object that it gets from S3 directly. */
export interface ResponseHeaders {
  contentType: string;
  /** The browser saves the object under this name. Without one, it displays the object. */
  downloadAs?: string;
}

/** S3 copies at most this much in a single request. */
const MAX_COPY_BYTES = 5 * 1024 ** 3;
const COPY_PART_BYTES = 1024 ** 3;
const UPDATE_ATTEMPTS = 20;

/** A request fails after this long without a byte, so a transfer that advances is never cut off. */
const SILENCE_TIMEOUT_MS = 20_000;
/** A server may stay silent while it copies or joins gigabytes. */
const COPY_SILENCE_TIMEOUT_MS = 600_000;

export interface StoreOptions {
  region: string;
  /** If undefined, the SDK uses AWS in this region. */
  endpoint: string | undefined;
}

/** The origin at which a browser reaches S3, or undefined for the service's own endpoint. */
export type Origin = string | undefined;

export class Store {
  readonly #options: StoreOptions;
  readonly #client: S3Client;
  readonly #copyClient: S3Client;
  /** The client that signs URLs for each origin. */
  readonly #signers = new Map<string, S3Client>();

  constructor(options: StoreOptions) {
    this.#options = options;
    this.#client = this.#createClient(options.endpoint);
    this.#copyClient = this.#createClient(options.endpoint, COPY_SILENCE_TIMEOUT_MS);
  }

  #createClient(endpoint: string | undefined, silenceMs = SILENCE_TIMEOUT_MS): S3Client {
    const client = new S3Client({
      region: this.#options.region,
      requestHandler: { connectionTimeout: SILENCE_TIMEOUT_MS, socketTimeout: silenceMs },
      credentials: createCredentialProvider(),
      ...(endpoint ? { endpoint, forcePathStyle: true } : {}),
      // By default the checksum of an empty body becomes part of each presigned URL, so strict
      // servers would refuse the real part.
      requestChecksumCalculation: "WHEN_REQUIRED",
      responseChecksumValidation: "WHEN_REQUIRED",
    });
    client.middlewareStack.add(
      (next) => (request) => {
        checkPaths(request.input as Paths);
        return next(request);
      },
      { step: "initialize" },
    );
    return client;
  }

  /** Each origin needs its own client, because a signature covers the host name. */
  #getSigningClient(origin: Origin): S3Client {
    if (origin === undefined) return this.#client;
    if (this.#signers.size > 100) this.#signers.clear();
    const signer = this.#signers.get(origin) ?? this.#createClient(origin);
    this.#signers.set(origin, signer);
    return signer;
  }

  /** Returns the origin from which browsers load the objects of a bucket. */
  async resolveOrigin(bucket: string): Promise<string> {
    const command = new GetObjectCommand({ Bucket: bucket, Key: "x" });
    return new URL(await getSignedUrl(this.#client, command)).origin;
  }

  async list(bucket: string, prefix: string, options: ListOptions = {}): Promise<ListedObject[]> {
    return Array.fromAsync(this.scan(bucket, prefix, options));
  }

  /** Yields objects in the order of their keys, and fetches the next page only when needed. */
  async *scan(
    bucket: string,
    prefix: string,
    { after, limit }: ListOptions,
  ): AsyncGenerator<ListedObject> {
    let remaining = limit ?? Infinity;
    let token: string | undefined;
    do {
      const page = await this.#client.send(
        new ListObjectsV2Command({
          Bucket: bucket,
          Prefix: prefix,
          MaxKeys: Math.min(remaining, PAGE_KEYS),
          ...(token ? { ContinuationToken: token } : { StartAfter: after }),
        }),
      );
      for (const object of page.Contents ?? []) {
        if (object.Key === undefined) continue;
        remaining--;
        yield {
          key: object.Key,
          etag: unquoteEtag(object.ETag),
          bytes: object.Size ?? 0,
          modifiedUnixMs: object.LastModified?.getTime() ?? 0,
        };
      }
      token = page.IsTruncated ? page.NextContinuationToken : undefined;
    } while (token && remaining > 0);
  }

  /** Looks an object up without reading it. A bucket that is missing or refuses has no objects. */
  async findListed(bucket: string, key: string): Promise<ListedObject | undefined> {
    try {
      const [first] = await this.list(bucket, key, { limit: 1 });
      return first?.key === key ? first : undefined;
    } catch (error) {
      // 301 means that the bucket is in another region.
      if ([301, 403, 404].includes(getHttpStatus(error) ?? 0)) return undefined;
      throw error;
    }
  }

  /** Returns undefined if the object does not exist. */
  async read(bucket: string, key: string): Promise<string | undefined> {
    return (await this.readVersion(bucket, key))?.text;
  }

  /** Returns undefined if the object does not exist or is larger than `maxBytes`. */
  async readBuffers(bucket: string, key: string, maxBytes: number): Promise<Buffer[] | undefined> {
    return ignoreNotFound(async () => {
      const response = await this.#client.send(new GetObjectCommand({ Bucket: bucket, Key: key }));
      const body = response.Body as Readable;
      if ((response.ContentLength ?? 0) <= maxBytes) return body.toArray();
      body.destroy();
      return undefined;
    });
  }

  /** Returns fewer bytes at the end of the object, and undefined if it does not exist. */
  async readRange(
    bucket: string,
    key: string,
    start: number,
    length: number,
  ): Promise<Buffer | undefined> {
    const range = `bytes=${start}-${start + length - 1}`;
    const command = new GetObjectCommand({ Bucket: bucket, Key: key, Range: range });
    return ignoreNotFound(async () => {
      try {
        const response = await this.#client.send(command);
        return Buffer.concat(await (response.Body as Readable).toArray());
      } catch (error) {
        if (getHttpStatus(error) === 416) return Buffer.alloc(0);
        throw error;
      }
    });
  }

  /** Reads the object together with its ETag, for a later `replace`. */
  async readVersion(
    bucket: string,
    key: string,
  ): Promise<{ text: string; etag: string } | undefined> {
    return ignoreNotFound(async () => {
      const response = await this.#client.send(new GetObjectCommand({ Bucket: bucket, Key: key }));
      return {
        text: (await response.Body?.transformToString("utf-8")) ?? "",
        etag: unquoteEtag(response.ETag),
      };
    });
  }

  async head(bucket: string, key: string): Promise<ObjectHead | undefined> {
    return ignoreNotFound(async () => {
      const response = await this.#client.send(new HeadObjectCommand({ Bucket: bucket, Key: key }));
      return {
        etag: unquoteEtag(response.ETag),
        bytes: response.ContentLength ?? 0,
        modifiedUnixMs: response.LastModified?.getTime() ?? 0,
        contentType: response.ContentType,
        metadata: response.Metadata ?? {},
      };
    });
  }

  /** Returns false, and writes nothing, if the object already exists. */
  putIfAbsent(bucket: string, key: string, body: string): Promise<boolean> {
    return this.#putIf(bucket, key, body, { IfNoneMatch: "*" });
  }

  /** Replaces the version with this ETag. Returns false if the object has changed or is gone. */
  replace(bucket: string, key: string, body: string, etag: string): Promise<boolean> {
    return this.#putIf(bucket, key, body, { IfMatch: `"${etag}"` });
  }

  /** Changes a JSON object. Calls `change` again if somebody else has written it meanwhile. */
  async update<T>(
    bucket: string,
    key: string,
    change: (old: T | undefined) => T | Promise<T>,
    parse: (text: string) => T | undefined = JSON.parse,
  ): Promise<T> {
    for (let attempt = 1; attempt <= UPDATE_ATTEMPTS; attempt++) {
      const old = await this.readVersion(bucket, key);
      const value = await change(old && parse(old.text));
      const text = JSON.stringify(value);
      const condition = old ? { IfMatch: `"${old.etag}"` } : { IfNoneMatch: "*" as const };
      if (await this.#putIf(bucket, key, text, condition)) return value;
      await sleep(Math.random() * 20 * attempt);
    }
    throw new Error(`${key} was changed by others in each of ${UPDATE_ATTEMPTS} attempts`);
  }

  async #putIf(
    bucket: string,
    key: string,
    body: string,
    condition: { IfMatch: string } | { IfNoneMatch: "*" },
  ): Promise<boolean> {
    try {
      await this.#client.send(
        new PutObjectCommand({
          Bucket: bucket,
          Key: key,
          Body: body,
          ContentType: "application/json",
          ...condition,
        }),
      );
      return true;
    } catch (error) {
      // 409 means a concurrent write, and 404 that there is no version to replace.
      if ([404, 409, 412].includes(getHttpStatus(error) ?? 0)) return false;
      throw error;
    }
  }

  async put(
    bucket: string,
    key: string,
    body: string | Buffer,
    type = "application/json",
  ): Promise<void> {
    await this.#client.send(
      new PutObjectCommand({
        Bucket: bucket,
        Key: key,
        Body: body,
        // Without an explicit length, the SDK prints a warning for an empty body.
        ContentLength: Buffer.byteLength(body),
        ContentType: type,
      }),
    );
  }

  /** Deletes one page at a time, because an archive can have millions of objects. */
  async deleteAll(bucket: string, prefix: string, exceptions: string[] = []): Promise<void> {
    const page: string[] = [];
    for await (const { key } of this.scan(bucket, prefix, {})) {
      if (!exceptions.includes(key)) page.push(key);
      if (page.length === PAGE_KEYS) await this.delete(bucket, page.splice(0));
    }
    await this.delete(bucket, page);
  }

  async delete(bucket: string, keys: string[]): Promise<void> {
    for (let offset = 0; offset < keys.length; offset += PAGE_KEYS) {
      const Objects = keys.slice(offset, offset + PAGE_KEYS).map((Key) => ({ Key }));
      const response = await this.#client.send(
        new DeleteObjectsCommand({ Bucket: bucket, Delete: { Objects, Quiet: true } }),
      );
      const failed = response.Errors?.[0];
      if (failed) throw new Error(`S3 did not delete ${failed.Key}: ${failed.Message}`);
    }
  }

  async beginUpload(
    bucket: string,
    key: string,
    contentType: string,
    metadata: Record<string, string>,
    needsChecksums: boolean,
  ): Promise<string> {
    const input = {
      Bucket: bucket,
      Key: key,
      ContentType: contentType,
      Metadata: metadata,
      ChecksumAlgorithm: needsChecksums ? ("CRC32" as const) : undefined,
    };
    const response = await this.#client.send(new CreateMultipartUploadCommand(input));
    if (!response.UploadId) throw new Error("S3 returned no upload id");
    return response.UploadId;
  }

  /**
   * Returns the URL to which the browser sends one part. S3 refuses a body whose length or checksum
   * differs from the signed one.
   */
  async signPart(
    bucket: string,
    key: string,
    uploadId: string,
    part: { number: number; bytes: number; crc32?: string },
    expiresInS: number,
    origin: Origin,
  ): Promise<string> {
    const command = new UploadPartCommand({
      Bucket: bucket,
      Key: key,
      UploadId: uploadId,
      PartNumber: part.number,
      ContentLength: part.bytes,
      ChecksumCRC32: part.crc32,
    });
    const unhoistableHeaders = new Set(["x-amz-checksum-crc32"]);
    return getSignedUrl(this.#getSigningClient(origin), command, {
      expiresIn: expiresInS,
      unhoistableHeaders,
    });
  }

  /** Returns undefined if the multipart upload does not exist. */
  async listParts(bucket: string, key: string, uploadId: string): Promise<Part[] | undefined> {
    return ignoreNotFound(async () => {
      const parts: Part[] = [];
      let marker: string | undefined;
      do {
        const page = await this.#client.send(
          new ListPartsCommand({
            Bucket: bucket,
            Key: key,
            UploadId: uploadId,
            PartNumberMarker: marker,
          }),
        );
        for (const part of page.Parts ?? []) {
          parts.push({
            number: part.PartNumber ?? 0,
            bytes: part.Size ?? 0,
            etag: part.ETag ?? "",
            crc32: part.ChecksumCRC32,
          });
        }
        marker = page.IsTruncated ? page.NextPartNumberMarker : undefined;
      } while (marker);
      return parts;
    });
  }

  /** Returns false if the multipart upload does not exist. */
  async completeUpload(
    bucket: string,
    key: string,
    uploadId: string,
    parts: Part[],
  ): Promise<boolean> {
    const Parts = parts.map((part) => ({
      PartNumber: part.number,
      ETag: part.etag,
      ChecksumCRC32: part.crc32,
    }));
    const command = new CompleteMultipartUploadCommand({
      Bucket: bucket,
      Key: key,
      UploadId: uploadId,
      MultipartUpload: { Parts },
    });
    return (await ignoreNotFound(() => this.#copyClient.send(command))) !== undefined;
  }

  async abortUpload(bucket: string, key: string, uploadId: string): Promise<void> {
    await ignoreNotFound(() =>
      this.#client.send(
        new AbortMultipartUploadCommand({ Bucket: bucket, Key: key, UploadId: uploadId }),
      ),
    );
  }

  /** Copies an object of any size unless it is gone. `change` returns the copy's metadata. */
  async copy(
    from: { bucket: string; key: string },
    { bucket, key: to }: { bucket: string; key: string },
    change = (metadata: ObjectHead["metadata"]) => metadata,
  ): Promise<void> {
    const source = await this.head(from.bucket, from.key);
    if (!source) return;
    const CopySource = `${from.bucket}/${from.key.split("/").map(encodeURIComponent).join("/")}`;
    const target = { Bucket: bucket, Key: to };
    const described = {
      ...target,
      ContentType: source.contentType,
      Metadata: change(source.metadata),
    };
    if (source.bytes <= MAX_COPY_BYTES) {
      const input = { ...described, CopySource, MetadataDirective: "REPLACE" as const };
      await this.#copyClient.send(new CopyObjectCommand(input));
      return;
    }

    const { UploadId = "" } = await this.#client.send(new CreateMultipartUploadCommand(described));
    try {
      await this.#copyParts({ ...target, UploadId }, CopySource, source);
    } catch (error) {
      // A user can cause this by deleting the source, and no quota would count the parts.
      await this.abortUpload(bucket, to, UploadId);
      throw error;
    }
  }

  async #copyParts(
    upload: { Bucket: string; Key: string; UploadId: string },
    CopySource: string,
    source: ObjectHead,
  ): Promise<void> {
    const Parts: { PartNumber: number; ETag: string | undefined }[] = [];
    for (let start = 0; start < source.bytes; start += COPY_PART_BYTES) {
      const end = Math.min(start + COPY_PART_BYTES, source.bytes);
      const CopySourceRange = `bytes=${start}-${end - 1}`;
      const PartNumber = Parts.length + 1;
      const part = await this.#copyClient.send(
        new UploadPartCopyCommand({ ...upload, PartNumber, CopySource, CopySourceRange }),
      );
      Parts.push({ PartNumber, ETag: part.CopyPartResult?.ETag });
    }

    await this.#copyClient.send(
      new CompleteMultipartUploadCommand({ ...upload, MultipartUpload: { Parts } }),
    );
  }

  /**
   * Returns a URL for one object. Type and disposition are signed, so the browser never guesses.
   */
  async signGet(
    bucket: string,
    key: string,
    headers: ResponseHeaders,
    expiresInS: number,
    origin: Origin,
  ): Promise<string> {
    const command = new GetObjectCommand({
      Bucket: bucket,
      Key: key,
      ResponseContentType: headers.contentType,
      ResponseContentDisposition: formatDisposition(headers),
    });
    return getSignedUrl(this.#getSigningClient(origin), command, { expiresIn: expiresInS });
  }
}

export function formatDisposition({ downloadAs }: ResponseHeaders): string {
  return downloadAs === undefined ? "inline" : formatAttachmentHeader(downloadAs);
}

/** Sends an ASCII name for old clients beside the real one, as RFC 6266 describes. */
export function formatAttachmentHeader(name: string): string {
  const plain = name.replace(/[^\x20-\x7e]|["\\%;]/g, "_");
  const encoded = encodeURIComponent(name).replace(
    /['()*!]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );
  return `attachment; filename="${plain}"; filename*=UTF-8''${encoded}`;
}

/** The fields of a request that name objects. */
interface Paths {
  Key?: string;
  Prefix?: string;
  CopySource?: string;
  UploadId?: string;
  Delete?: { Objects?: { Key?: string }[] };
}

/** A read treats this error like a missing object, whereas a write fails. */
class UnsafePathError extends Error {}

/** Some S3 servers resolve the segments `.` and `..`, and would reach another owner's object. */
function checkPaths({ Key, Prefix, CopySource, UploadId, Delete }: Paths): void {
  const deleted = Delete?.Objects?.map((object) => object.Key) ?? [];
  for (const path of [Key, Prefix, CopySource, UploadId, ...deleted]) {
    if (path?.split("/").some((segment) => segment === "." || segment === "..")) {
      throw new UnsafePathError(`${path} has the segment . or ..`);
    }
  }
}

function unquoteEtag(etag: string | undefined): string {
  return (etag ?? "").replaceAll('"', "");
}

function getHttpStatus(error: unknown): number | undefined {
  return error instanceof S3ServiceException ? error.$metadata.httpStatusCode : undefined;
}

async function ignoreNotFound<T>(request: () => Promise<T>): Promise<T | undefined> {
  try {
    return await request();
  } catch (error) {
    if (getHttpStatus(error) === 404 || error instanceof UnsafePathError) return undefined;
    throw error;
  }
}
