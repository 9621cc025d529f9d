// Reads and writes the records in the cluster's bucket. pipeline/store defines them.

import { z } from "zod";
import { ApiError } from "../common/api-error.ts";
import { log } from "../common/log.ts";
import type {
  ArchivePart,
  Closed,
  JobResult,
  Live,
  Plan,
  RecordTypes,
  Segment,
  Submitted,
} from "./records.ts";
import { DEFINITIONS as JOB_DEFINITIONS } from "./records/job-schemas.ts";
import { DEFINITIONS as WEB_DEFINITIONS } from "./records/schemas.ts";
import type { Store } from "./s3.ts";

type JobRecords = {
  Submitted: Submitted;
  Plan: Plan;
  JobResult: JobResult;
  Closed: Closed;
  ArchivePart: ArchivePart;
  Segment: Segment;
  Live: Live;
};
type Kind = keyof RecordTypes;
type Schema<T> = z.ZodObject<{ [Field in keyof T]-?: z.ZodType<T[Field]> }>;

const DEFINITIONS = { ...WEB_DEFINITIONS, ...JOB_DEFINITIONS };

/** Each schema validates one kind of record, and fills in its defaults. */
export const schemas = Object.fromEntries(
  Object.entries(DEFINITIONS).map(([kind, definition]) => [
    kind,
    z.fromJSONSchema({ ...definition, $defs: DEFINITIONS }),
  ]),
) as { [K in Kind]: Schema<RecordTypes[K]> } & {
  [K in keyof JobRecords]: z.ZodType<JobRecords[K]>;
};

export function refuseDamaged(key: string): never {
  throw new ApiError(409, "record-damaged", `${key} is damaged. Ask your administrator.`);
}

/** Some records are read for each request, so their damage is logged only once in this time. */
const LOG_INTERVAL_MS = 60_000;
const recentlyLogged = new Set<string>();

export class RecordStore {
  readonly #store: Store;
  readonly #bucket: string;

  constructor(store: Store, clusterBucket: string) {
    this.#store = store;
    this.#bucket = clusterBucket;
  }

  /** A damaged record is logged. It counts as missing, unless `ifDamaged` decides otherwise. */
  async read<K extends Kind, Substitute = never>(
    kind: K,
    key: string,
    ifDamaged?: (key: string) => Substitute,
  ) {
    const text = await this.#store.read(this.#bucket, key);
    return text === undefined ? undefined : (parseRecord(kind, key, text) ?? ifDamaged?.(key));
  }

  write<K extends Kind>(kind: K, key: string, record: RecordTypes[K]): Promise<void> {
    return this.#store.put(this.#bucket, key, JSON.stringify(schemas[kind].parse(record)));
  }

  /** Returns false, and writes nothing, if the record already exists. */
  create<K extends Kind>(kind: K, key: string, record: RecordTypes[K]): Promise<boolean> {
    return this.#store.putIfAbsent(this.#bucket, key, JSON.stringify(schemas[kind].parse(record)));
  }

  /** Works like `Store.update`. A damaged record counts as missing. */
  update<K extends Kind>(
    kind: K,
    key: string,
    change: (old: RecordTypes[K] | undefined) => Promise<RecordTypes[K]>,
  ) {
    return this.#store.update(this.#bucket, key, change, (text) => parseRecord(kind, key, text));
  }

  /** Lists what follows the prefix in each key. */
  async listIds(prefix: string): Promise<string[]> {
    const objects = await this.#store.list(this.#bucket, prefix);
    return objects.map(({ key }) => key.slice(prefix.length));
  }

  async has(key: string): Promise<boolean> {
    return (await this.#store.head(this.#bucket, key)) !== undefined;
  }

  delete(keys: string[]): Promise<void> {
    return this.#store.delete(this.#bucket, keys);
  }
}

export function parseRecord<K extends Kind>(
  kind: K,
  key: string,
  text: string,
): RecordTypes[K] | undefined {
  try {
    const record = JSON.parse(text);
    if (kind === "WebSettings") renameOldLimit(record?.limits);
    return schemas[kind].parse(record) as RecordTypes[K];
  } catch (error) {
    if (recentlyLogged.has(key)) return undefined;
    recentlyLogged.add(key);
    setTimeout(() => recentlyLogged.delete(key), LOG_INTERVAL_MS).unref();

    // The message of a syntax error quotes the text, which can hold secrets.
    const problem = error instanceof z.ZodError ? z.prettifyError(error) : "it is not JSON";
    log.error("a record is damaged", { key, problem });
    return undefined;
  }
}

/** Stored settings can have the earlier name of `recording_hours`. */
function renameOldLimit(limits: Record<string, unknown> | undefined): void {
  if (limits?.broadcast_hours === undefined || "recording_hours" in limits) return;
  limits.recording_hours = limits.broadcast_hours;
  delete limits.broadcast_hours;
}
