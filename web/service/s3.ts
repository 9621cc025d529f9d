// The S3 client. Only this file imports the AWS SDK.

import type { Readable } from "node:stream";
import { setTimeout as pause } from "node:timers/promises";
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
import { defaultProvider } from "@aws-sdk/credential-provider-node";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";

export interface Listed {
  key: string;
  etag: string;
  bytes: number;
  modifiedUnixMs: number;
}

/** A part of a listing. */
interface Range {
  /** Only keys that sort after this one. */
  after?: string;
  limit?: number;
}

export interface Part {
  number: number;
  bytes: number;
  etag: string;
  crc32: string | undefined;
}

export interface Head {
  etag: string;
  bytes: number;
  metadata: Record<string, string>;
}

/** How a browser should treat an object that it gets from S3 directly. */
export interface Presentation {
  contentType: string;
  /** Download under this name; without one the browser displays the object. */
  downloadAs?: string;
}

/** One request of S3 copies at most this much. */
const COPY_LIMIT = 5 * 1024 ** 3;
const COPY_PART = 1024 ** 3;
const UPDATE_ATTEMPTS = 20;

export interface StoreOptions {
  region: string;
  /** If undefined, the SDK uses AWS in this region. */
  endpoint: string | undefined;
}

/** The origin at which a browser reaches S3. Undefined: the endpoint of the service. */
export type Origin = string | undefined;

export class Store {
  readonly #options: StoreOptions;
  readonly #client: S3Client;
  /** Origin → client that signs URLs for it. */
  readonly #signers = new Map<string, S3Client>();

  constructor(options: StoreOptions) {
    this.#options = options;
    this.#client = this.#connect(options.endpoint);
  }

  #connect(endpoint: string | undefined): S3Client {
    const client = new S3Client({
      region: this.#options.region,
      // The metadata service answers slowly on a busy machine. The default is one attempt of a
      // second.
      credentials: defaultProvider({ timeout: 5000, maxRetries: 3 }),
      ...(endpoint ? { endpoint, forcePathStyle: true } : {}),
      // Otherwise the checksum of an empty body becomes part of each presigned URL, and strict
      // servers refuse the real part.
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
  #signer(origin: Origin): S3Client {
    if (origin === undefined) return this.#client;
    if (this.#signers.size > 100) this.#signers.clear();
    const signer = this.#signers.get(origin) ?? this.#connect(origin);
    this.#signers.set(origin, signer);
    return signer;
  }

  /** The origin from which browsers load the objects of a bucket. */
  async originOf(bucket: string): Promise<string> {
    return new URL(
      await getSignedUrl(this.#client, new GetObjectCommand({ Bucket: bucket, Key: "x" })),
    ).origin;
  }

  async list(bucket: string, prefix: string, range: Range = {}): Promise<Listed[]> {
    return Array.fromAsync(this.each(bucket, prefix, range));
  }

  /** The objects in the order of their keys. It asks for more only when the caller needs them. */
  async *each(bucket: string, prefix: string, { after, limit }: Range): AsyncGenerator<Listed> {
    let left = limit ?? Infinity;
    let token: string | undefined;
    do {
      const page = await this.#client.send(
        new ListObjectsV2Command({
          Bucket: bucket,
          Prefix: prefix,
          MaxKeys: Math.min(left, 1000),
          ...(token ? { ContinuationToken: token } : { StartAfter: after }),
        }),
      );
      for (const one of page.Contents ?? []) {
        if (one.Key === undefined) continue;
        left--;
        yield {
          key: one.Key,
          etag: unquoted(one.ETag),
          bytes: one.Size ?? 0,
          modifiedUnixMs: one.LastModified?.getTime() ?? 0,
        };
      }
      token = page.IsTruncated ? page.NextContinuationToken : undefined;
    } while (token && left > 0);
  }

  /** The object's text, or undefined if there is none. */
  async read(bucket: string, key: string): Promise<string | undefined> {
    return (await this.readVersion(bucket, key))?.text;
  }

  /** The object's content, or undefined if there is none, or if it is too large. */
  async readChunks(bucket: string, key: string, maxBytes: number): Promise<Buffer[] | undefined> {
    return orAbsent(async () => {
      const answer = await this.#client.send(new GetObjectCommand({ Bucket: bucket, Key: key }));
      const body = answer.Body as Readable;
      if ((answer.ContentLength ?? 0) <= maxBytes) return body.toArray();
      body.destroy();
      return undefined;
    });
  }

  /** The object's text and the ETag of this version. */
  async readVersion(
    bucket: string,
    key: string,
  ): Promise<{ text: string; etag: string } | undefined> {
    return orAbsent(async () => {
      const answer = await this.#client.send(new GetObjectCommand({ Bucket: bucket, Key: key }));
      return {
        text: (await answer.Body?.transformToString("utf-8")) ?? "",
        etag: unquoted(answer.ETag),
      };
    });
  }

  async head(bucket: string, key: string): Promise<Head | undefined> {
    return orAbsent(async () => {
      const answer = await this.#client.send(new HeadObjectCommand({ Bucket: bucket, Key: key }));
      return {
        etag: unquoted(answer.ETag),
        bytes: answer.ContentLength ?? 0,
        metadata: answer.Metadata ?? {},
      };
    });
  }

  /** Writes the object unless it exists. False: it existed. */
  putIfAbsent(bucket: string, key: string, body: string): Promise<boolean> {
    return this.#putIf(bucket, key, body, { IfNoneMatch: "*" });
  }

  /** Replaces the version with this ETag. False: there is another one, or none. */
  replace(bucket: string, key: string, body: string, etag: string): Promise<boolean> {
    return this.#putIf(bucket, key, body, { IfMatch: `"${etag}"` });
  }

  /** Changes a JSON object. Calls `change` again if somebody else has written it meanwhile. */
  async update<T>(
    bucket: string,
    key: string,
    change: (old: T | undefined) => T | Promise<T>,
  ): Promise<T> {
    for (let attempt = 1; attempt <= UPDATE_ATTEMPTS; attempt++) {
      const old = await this.readVersion(bucket, key);
      const value = await change(old && JSON.parse(old.text));
      const text = JSON.stringify(value);
      const condition = old ? { IfMatch: `"${old.etag}"` } : { IfNoneMatch: "*" as const };
      if (await this.#putIf(bucket, key, text, condition)) return value;
      await pause(Math.random() * 20 * attempt);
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
      // 409: somebody else writes it at this moment. 404: there is no version to replace.
      if ([404, 409, 412].includes(statusOf(error) ?? 0)) return false;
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
        // Otherwise the SDK warns of an empty body.
        ContentLength: Buffer.byteLength(body),
        ContentType: type,
      }),
    );
  }

  async delete(bucket: string, keys: string[]): Promise<void> {
    for (let from = 0; from < keys.length; from += 1000) {
      const Objects = keys.slice(from, from + 1000).map((Key) => ({ Key }));
      const answer = await this.#client.send(
        new DeleteObjectsCommand({ Bucket: bucket, Delete: { Objects, Quiet: true } }),
      );
      const failed = answer.Errors?.[0];
      if (failed) throw new Error(`S3 did not delete ${failed.Key}: ${failed.Message}`);
    }
  }

  async beginUpload(
    bucket: string,
    key: string,
    contentType: string,
    metadata: Record<string, string>,
  ): Promise<string> {
    const wanted = {
      Bucket: bucket,
      Key: key,
      ContentType: contentType,
      Metadata: metadata,
      ChecksumAlgorithm: "CRC32" as const,
    };
    const answer = await this.#client.send(new CreateMultipartUploadCommand(wanted));
    if (!answer.UploadId) throw new Error("S3 returned no upload id");
    return answer.UploadId;
  }

  /**
   * A URL to which the browser sends one part. S3 refuses a body with another length or checksum
   * than the signed ones.
   */
  async signPart(
    bucket: string,
    key: string,
    uploadId: string,
    part: { number: number; bytes: number; crc32: string },
    seconds: number,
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
    return getSignedUrl(this.#signer(origin), command, { expiresIn: seconds, unhoistableHeaders });
  }

  /** The parts that S3 has, or undefined if there is no such upload (any more). */
  async parts(bucket: string, key: string, uploadId: string): Promise<Part[] | undefined> {
    return orAbsent(async () => {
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

  /** False: there is no such upload (any more). */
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
    return (await orAbsent(() => this.#client.send(command))) !== undefined;
  }

  async abortUpload(bucket: string, key: string, uploadId: string): Promise<void> {
    await orAbsent(() =>
      this.#client.send(
        new AbortMultipartUploadCommand({ Bucket: bucket, Key: key, UploadId: uploadId }),
      ),
    );
  }

  /**
   * Copies an object of any size together with its metadata. Returns the copy's ETag, or undefined
   * if the source is gone.
   */
  async copy(bucket: string, from: string, to: string): Promise<string | undefined> {
    const source = await this.head(bucket, from);
    if (!source) return undefined;
    const CopySource = `${bucket}/${from.split("/").map(encodeURIComponent).join("/")}`;
    if (source.bytes <= COPY_LIMIT) {
      const answer = await this.#client.send(
        new CopyObjectCommand({ Bucket: bucket, Key: to, CopySource }),
      );
      return unquoted(answer.CopyObjectResult?.ETag);
    }
    const begun = await this.#client.send(
      new CreateMultipartUploadCommand({ Bucket: bucket, Key: to, Metadata: source.metadata }),
    );
    const UploadId = begun.UploadId ?? "";
    const Parts: { PartNumber: number; ETag: string | undefined }[] = [];
    for (let from = 0; from < source.bytes; from += COPY_PART) {
      const CopySourceRange = `bytes=${from}-${Math.min(from + COPY_PART, source.bytes) - 1}`;
      const PartNumber = Parts.length + 1;
      const part = await this.#client.send(
        new UploadPartCopyCommand({
          Bucket: bucket,
          Key: to,
          UploadId,
          PartNumber,
          CopySource,
          CopySourceRange,
        }),
      );
      Parts.push({ PartNumber, ETag: part.CopyPartResult?.ETag });
    }
    const done = await this.#client.send(
      new CompleteMultipartUploadCommand({
        Bucket: bucket,
        Key: to,
        UploadId,
        MultipartUpload: { Parts },
      }),
    );
    return unquoted(done.ETag);
  }

  /**
   * A URL from which the browser gets one object. Type and disposition are signed: the browser
   * never guesses.
   */
  async signGet(
    bucket: string,
    key: string,
    as: Presentation,
    seconds: number,
    origin: Origin,
  ): Promise<string> {
    const disposition = as.downloadAs === undefined ? "inline" : attachment(as.downloadAs);
    const command = new GetObjectCommand({
      Bucket: bucket,
      Key: key,
      ResponseContentType: as.contentType,
      ResponseContentDisposition: disposition,
    });
    return getSignedUrl(this.#signer(origin), command, { expiresIn: seconds });
  }
}

/** RFC 6266: a plain name for old clients, and the real one. */
export function attachment(name: string): string {
  const plain = name.replace(/[^\x20-\x7e]|["\\%;]/g, "_");
  const encoded = encodeURIComponent(name).replace(
    /['()*!]/g,
    (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`,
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

/** To a read, such an object does not exist. A write fails. */
class UnsafePath extends Error {}

/** Some S3 servers resolve the segments `.` and `..`, and would reach another owner's object. */
function checkPaths({ Key, Prefix, CopySource, UploadId, Delete }: Paths): void {
  const deleted = Delete?.Objects?.map((object) => object.Key) ?? [];
  for (const path of [Key, Prefix, CopySource, UploadId, ...deleted]) {
    if (path?.split("/").some((segment) => segment === "." || segment === ".."))
      throw new UnsafePath(`${path} has the segment . or ..`);
  }
}

function unquoted(etag: string | undefined): string {
  return (etag ?? "").replaceAll('"', "");
}

function statusOf(error: unknown): number | undefined {
  return error instanceof S3ServiceException ? error.$metadata.httpStatusCode : undefined;
}

async function orAbsent<T>(request: () => Promise<T>): Promise<T | undefined> {
  try {
    return await request();
  } catch (error) {
    if (statusOf(error) === 404 || error instanceof UnsafePath) return undefined;
    throw error;
  }
}
