// Live streams: ingest URLs with a secret key (docs/internals/live.md). S3 stores only the key's
// hash. SRT sends its stream id unencrypted, so it has a passphrase instead of the key.

import { randomBytes } from "node:crypto";
import type { Accounts, Caller } from "../access/accounts.ts";
import { Shares, summarizeShare } from "../access/shares.ts";
import { ApiError } from "../common/api-error.ts";
import { Stream } from "../model/schema.ts";
import type { StreamChanges, StreamList, StreamWithKey } from "../model/schema.ts";
import { sha256 } from "../storage/ids.ts";
import { RecordStore, refuseDamaged } from "../storage/record-store.ts";
import { keys, STREAM_ID_DIGITS, STREAM_REVOKED } from "../storage/records.ts";
import type {
  LiveIngest,
  Retention,
  Stream as StreamRecord,
  StreamOptions,
} from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import type { SharedSettings } from "../storage/shared-settings.ts";

const KEY_BYTES = 16;

export const isStreamId = (id: string) => id.length === STREAM_ID_DIGITS && /^[0-9a-f]+$/.test(id);

/** Without `linger`, ffmpeg closes an SRT connection before its last frames have left. */
export function formatUrls(ingest: LiveIngest, path: string, key: string, passphrase: string) {
  return {
    rtmp: `${ingest.rtmp}/${path}?key=${key}`,
    srt: `${ingest.srt}?streamid=${path}&passphrase=${passphrase}&pkt_size=1316&linger=2`,
  };
}

export class Streams {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #records: RecordStore;
  readonly #settings: SharedSettings;
  readonly #accounts: Accounts;
  readonly #shares: Shares;

  constructor(store: Store, clusterBucket: string, settings: SharedSettings, accounts: Accounts) {
    this.#store = store;
    this.#bucket = clusterBucket;
    this.#records = new RecordStore(store, clusterBucket);
    this.#settings = settings;
    this.#accounts = accounts;
    this.#shares = new Shares(store, clusterBucket, accounts);
  }

  /** Lists the owner's streams, oldest first. */
  async list(owner: string): Promise<StreamList> {
    const ids = await this.#listIds(owner);
    const entries = await Promise.all(ids.map((id) => this.#describe(owner, id)));
    const streams = entries.flat().sort((a, b) => a.created_unix_ms - b.created_unix_ms);
    return { is_on: await this.#records.has(keys.LIVE_INGEST), streams };
  }

  async get(owner: string, id: string): Promise<Stream> {
    const [stream] = isStreamId(id) ? await this.#describe(owner, id) : [];
    return stream ?? refuseUnknownStream();
  }

  async #describe(owner: string, id: string): Promise<Stream[]> {
    const key = keys.stream(owner, id);
    const stream = await this.#records.read("Stream", key, () => "damaged" as const);
    if (!stream) return [];
    if (stream === "damaged") {
      const notice = createProblem(`${key} is damaged. Delete this stream.`);
      return [Stream.parse({ id, name: id, created_unix_ms: 0, share: null, notice })];
    }

    const notice = (await this.#accounts.isRevoked(owner, stream.grant))
      ? createProblem(STREAM_REVOKED)
      : await this.#records.read("Notice", keys.notice(owner, id));
    const share = summarizeShare(id, await this.#shares.find({ id, owner }));
    // Parsing drops the fields that the API does not have, among them the secrets.
    return [Stream.parse({ ...stream, id, share, notice: notice ?? null })];
  }

  /** Returns undefined if the stream is deleted. */
  async readName(owner: string, id: string): Promise<string | undefined> {
    return (await this.#records.read("Stream", keys.stream(owner, id)))?.name;
  }

  /** Returns the id of its job. */
  async readNewestBroadcast(owner: string, id: string): Promise<string | undefined> {
    return (await this.#records.read("NewestBroadcast", keys.newest_broadcast(owner, id)))?.job;
  }

  async create({ owner, grant }: Caller, options: StreamOptions): Promise<StreamWithKey> {
    const { streams: limit } = (await this.#settings.read()).limits;
    const id = randomBytes(STREAM_ID_DIGITS / 2).toString("hex");
    const record = { ...options, grant, created_unix_ms: Date.now() };
    const { secrets, urls } = await this.#createKey(owner, id);
    await this.#records.write("Stream", keys.stream(owner, id), { ...record, ...secrets });

    // Counting after the write keeps concurrent requests from exceeding the limit together.
    if ((await this.#listIds(owner)).length <= limit) return describeKey(id, record, urls);
    await this.#records.delete([keys.stream(owner, id)]);
    const advice = limit ? "Delete one that you no longer need." : "Ask your administrator.";
    throw new ApiError(
      409,
      "too-many-streams",
      `Your limit of live streams is ${limit}. ${advice}`,
    );
  }

  async replaceKey({ owner, grant }: Caller, id: string): Promise<StreamWithKey> {
    await this.#require(owner, id);
    const { secrets, urls } = await this.#createKey(owner, id);
    const stream = await this.#update(owner, id, async (old) => ({ ...old, grant, ...secrets }));
    return describeKey(id, stream, urls);
  }

  async change(owner: string, id: string, changes: StreamChanges): Promise<Stream> {
    await this.#require(owner, id);
    await this.#update(owner, id, async (old) => {
      const fields = Object.entries({ ...old, ...changes }).filter(([, value]) => value !== null);
      const stream = Object.fromEntries(fields) as unknown as StreamRecord;
      // This record decides what is deleted. It is written even if the stream has these values,
      // because an interrupted change can have left others in it.
      if (changes.keep_s !== undefined || changes.keep_rows_s !== undefined) {
        const retention: Retention = { keep_s: stream.keep_s, keep_rows_s: stream.keep_rows_s };
        await this.#store.put(this.#bucket, keys.retention(owner, id), JSON.stringify(retention));
      }
      return stream;
    });
    return this.get(owner, id);
  }

  /** Throws unless the stream exists and is intact. */
  async #require(owner: string, id: string): Promise<void> {
    const key = keys.stream(owner, id);
    const stream = isStreamId(id) && (await this.#records.read("Stream", key, refuseDamaged));
    if (!stream) refuseUnknownStream();
  }

  /** The write is conditional, so it undoes no concurrent change or deletion. */
  #update(owner: string, id: string, change: (old: StreamRecord) => Promise<StreamRecord>) {
    const key = keys.stream(owner, id);
    return this.#records.update("Stream", key, (old) => change(old ?? refuseUnknownStream()));
  }

  async delete(owner: string, id: string): Promise<void> {
    if (!(await this.#listIds(owner)).includes(id)) refuseUnknownStream();
    await this.#records.delete([keys.stream(owner, id), keys.notice(owner, id)]);
    await this.#shares.delete({ id, owner });
  }

  async #createKey(owner: string, id: string) {
    const ingest = await this.#records.read("LiveIngest", keys.LIVE_INGEST, refuseDamaged);
    if (!ingest) {
      throw new ApiError(409, "live-off", "Live streams are turned off. Ask your administrator.");
    }

    const key = randomBytes(KEY_BYTES).toString("hex");
    const passphrase = randomBytes(KEY_BYTES).toString("hex");
    const secrets = { key_sha256: sha256(key), srt_passphrase: passphrase };
    return { secrets, urls: formatUrls(ingest, `${owner}/${id}`, key, passphrase) };
  }

  async #listIds(owner: string): Promise<string[]> {
    return (await this.#records.listIds(keys.stream(owner, ""))).filter(isStreamId);
  }
}

function describeKey(
  id: string,
  { name, keep_s, keep_rows_s }: StreamOptions,
  urls: ReturnType<typeof formatUrls>,
): StreamWithKey {
  return { id, name, keep_s, keep_rows_s, ...urls };
}

const createProblem = (text: string) => ({ text, is_problem: true, unix_ms: Date.now() });

export function refuseUnknownStream(): never {
  throw new ApiError(404, "stream-unknown", "This stream does not exist. Perhaps it was deleted.");
}
