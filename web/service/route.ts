// What an API route is, and what its handler can use.

import { z } from "zod";
import type { Accounts, Caller } from "./accounts.ts";
import type { JobActions } from "./actions.ts";
import type { AuditedRequest } from "./audit.ts";
import type { ClusterWatcher } from "./cluster.ts";
import type { FileResponse, JobFiles } from "./job-files.ts";
import type { JobIndex } from "./job-index.ts";
import type { Quota } from "./quota.ts";
import type { CatalogEntry } from "./records.ts";
import type { Rows } from "./rows.ts";
import type { Origin } from "./s3.ts";
import type { StreamContent } from "./stream-content.ts";
import type { Streams } from "./streams.ts";
import type { Tokens } from "./tokens.ts";
import type { Uploads } from "./uploads.ts";
import type { Watermarks } from "./watermarks.ts";

export interface ApiRequest<Body> extends Caller {
  /** Returns a parameter of the path. */
  parameter: (name: string) => string;
  /** Returns a parameter of the query string. */
  query: (name: string) => string | undefined;
  /** Counts what the handler keeps while it waits. It throws if the client holds too much. */
  holdMemory: (bytes: number) => void;
  body: Body;
  s3Origin: Origin;
  audit: AuditedRequest;
}

export interface Route {
  method: "GET" | "POST" | "DELETE";
  path: string;
  summary: string;
  body: z.ZodType | undefined;
  /** The schema of the JSON response, or "file" if `handle` returns a `FileResponse`. */
  response: z.ZodType | "file";
  /** Whether the route refuses API tokens, so that only a signed-in person can use it. */
  requiresSession?: boolean;
  /** Whether the route works without any sign-in. */
  isPublic?: boolean;
  handle: (request: ApiRequest<never>) => Promise<unknown>;
}

export interface Services {
  index: JobIndex;
  uploads: Uploads;
  actions: JobActions;
  files: JobFiles;
  rows: Rows;
  recipes: () => Promise<CatalogEntry[]>;
  cluster: ClusterWatcher;
  accounts: Accounts;
  quota: Quota;
  tokens: Tokens;
  streams: Streams;
  content: StreamContent;
  watermarks: Watermarks;
}

/** Lets the compiler check `handle` against the schemas of the body and the response. */
export function defineRoute<
  Body extends z.ZodType = z.ZodUndefined,
  Result extends z.ZodType | "file" = "file",
>(
  method: Route["method"],
  path: string,
  summary: string,
  schemas: { body?: Body; response: Result },
  handle: (
    request: ApiRequest<z.infer<Body>>,
  ) => Promise<Result extends z.ZodType ? z.infer<Result> : FileResponse>,
): Route {
  return { method, path, summary, body: schemas.body, response: schemas.response, handle };
}

export const Empty = z.object({});
