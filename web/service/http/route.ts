// What an API route is, and what its handler can use.

import type { Context } from "hono";
import { z } from "zod";
import type { Accounts, Caller } from "../access/accounts.ts";
import type { Tokens } from "../access/tokens.ts";
import type { FileResponse, JobFiles } from "../content/job-files.ts";
import type { Links } from "../content/links.ts";
import type { Rows } from "../content/rows.ts";
import type { StreamContent } from "../content/stream-content.ts";
import type { JobActions } from "../jobs/actions.ts";
import type { Imports } from "../jobs/imports.ts";
import type { JobIndex } from "../jobs/job-index.ts";
import type { Quota } from "../jobs/quota.ts";
import type { JobSearch } from "../jobs/search.ts";
import type { Subtitles } from "../jobs/subtitles.ts";
import type { Uploads } from "../jobs/uploads.ts";
import type { Watermarks } from "../jobs/watermarks.ts";
import type { Streams } from "../live/streams.ts";
import type { CatalogEntry } from "../storage/records.ts";
import type { Origin } from "../storage/s3.ts";
import type { SharedSettings } from "../storage/shared-settings.ts";
import type { AuditedRequest } from "./audit.ts";
import type { ClusterWatcher } from "./cluster.ts";

export interface ApiRequest<Query = unknown, Body = unknown> extends Caller {
  /** Returns a parameter of the path. */
  parameter: (name: string) => string;
  query: Query;
  body: Body;
  /** A digest of the caller, their `Idempotency-Key` and the body, if that header is set. */
  requestDigest: string | undefined;
  /** Counts what the handler keeps while it waits. It throws if the client holds too much. */
  holdMemory: (bytes: number) => void;
  /** The web app's origin, as the caller sees it. */
  origin: string;
  s3Origin: Origin;
  audit: AuditedRequest;
  context: Context;
}

/**
 * Who may call a route: any `user` with a token or a cookie, only a signed-in person (`session`),
 * everybody (`public`), or everybody who has the `link` in its path.
 */
export type Access = "user" | "session" | "public" | "link";

/** The schema of a JSON response, or a `FileResponse`, or a stream of server-sent events. */
type ResponseKind = z.ZodType | "file" | "events";

/** What validates a request, and also describes it in the OpenAPI document. */
interface Operation<Query, Body, Result> {
  /** Generated clients name their method after this. */
  id: string;
  method: "GET" | "POST" | "PATCH" | "DELETE";
  path: string;
  summary: string;
  /** The default is `user`. */
  access?: Access;
  query?: Query;
  body?: Body;
  /** The body may exceed the usual limit by files of this size, which it has in Base64. */
  fileBytes?: number;
  /** Whether a request with the same `Idempotency-Key` and body returns the first one's result. */
  isRepeatable?: boolean;
  response: Result;
}

export interface Route extends Operation<z.ZodObject, z.ZodType, ResponseKind> {
  handle: (request: ApiRequest<never, never>) => Promise<unknown>;
}

export interface Services {
  index: JobIndex;
  search: JobSearch;
  uploads: Uploads;
  imports: Imports;
  actions: JobActions;
  files: JobFiles;
  links: Links;
  rows: Rows;
  recipes: () => Promise<CatalogEntry[]>;
  cluster: ClusterWatcher;
  accounts: Accounts;
  settings: SharedSettings;
  quota: Quota;
  tokens: Tokens;
  streams: Streams;
  content: StreamContent;
  watermarks: Watermarks;
  subtitles: Subtitles;
}

type ResultOf<Kind> = Kind extends z.ZodType
  ? z.infer<Kind>
  : Kind extends "file"
    ? FileResponse
    : Response;

/** Lets the compiler check `handle` against the schemas of the request and the response. */
export function defineRoute<
  Result extends ResponseKind,
  Query extends z.ZodObject = z.ZodObject<{}>,
  Body extends z.ZodType = z.ZodUndefined,
>(
  operation: Operation<Query, Body, Result>,
  handle: (request: ApiRequest<z.infer<Query>, z.infer<Body>>) => Promise<ResultOf<Result>>,
): Route {
  return { ...operation, handle };
}

/** Players and CDNs add parameters of their own to these addresses. */
export function isPlayback({ response, access }: Route): boolean {
  return response === "file" || access === "link";
}

export const DownloadQuery = z.object({
  download: z.string().optional().describe("with any value, a browser saves the file"),
});
