// The API routes of live streams and their broadcasts.

import { z } from "zod";
import { ApiError } from "../common/api-error.ts";
import { parseInterval } from "../content/stream-content.ts";
import type { StreamPath } from "../content/stream-content.ts";
import { checkLiveRecipe, findRecipe } from "../jobs/recipes.ts";
import {
  Empty,
  JobReference,
  NewExport,
  NewStream,
  RowsPage,
  Stream,
  StreamChanges,
  StreamList,
  StreamWithKey,
} from "../model/schema.ts";
import { LAST_UNIX_MS } from "../storage/records.ts";
import { defineRoute } from "./route.ts";
import type { ApiRequest, Route, Services } from "./route.ts";

const STREAM = "/api/streams/:stream";

const UnixMs = z.number().int().min(0).max(LAST_UNIX_MS);

const RowsQuery = z.strictObject({
  after: z.string().optional().describe("`next` of the previous page"),
  since_unix_ms: UnixMs.default(0).describe("the first page begins at this time"),
  until_unix_ms: UnixMs.optional().describe(
    "the rows end before this time, with `is_complete`; repeat it for each page",
  ),
});

export function defineStreamRoutes(services: Services): Route[] {
  return [...defineManagementRoutes(services), ...defineContentRoutes(services)];
}

function defineManagementRoutes({ streams, recipes, links }: Services): Route[] {
  return [
    defineRoute(
      {
        id: "listStreams",
        method: "GET",
        path: "/api/streams",
        summary: "Your live streams.",
        response: StreamList,
      },
      ({ owner }) => streams.list(owner),
    ),
    defineRoute(
      {
        id: "createStream",
        method: "POST",
        path: "/api/streams",
        summary: "Creates a live stream. Each broadcast that is sent to it becomes a job.",
        body: NewStream,
        response: StreamWithKey,
      },
      async (request) => {
        const { recipe } = request.body;
        if (typeof recipe === "string") checkLiveRecipe(await recipes(), recipe);
        return streams.create(request, request.body);
      },
    ),
    defineRoute(
      { id: "getStream", method: "GET", path: STREAM, summary: "One stream.", response: Stream },
      ({ owner, parameter }) => streams.get(owner, parameter("stream")),
    ),
    defineRoute(
      {
        id: "changeStream",
        method: "PATCH",
        path: STREAM,
        summary: "Changes the recipe, which ends a broadcast, or the whole archive's retention.",
        body: StreamChanges,
        response: Stream,
      },
      async ({ owner, parameter, body }) => {
        if (typeof body.recipe === "string") checkLiveRecipe(await recipes(), body.recipe);
        return streams.change(owner, parameter("stream"), body);
      },
    ),
    defineRoute(
      {
        id: "replaceStreamKey",
        method: "POST",
        path: `${STREAM}/key`,
        summary: "Replaces the key. A broadcast that runs ends, and its recording stays.",
        response: StreamWithKey,
      },
      (request) => streams.replaceKey(request, request.parameter("stream")),
    ),
    defineRoute(
      {
        id: "deleteStream",
        method: "DELETE",
        path: STREAM,
        summary:
          "Deletes a stream and its link. A broadcast ends, and recordings and archives stay.",
        response: Empty,
      },
      async ({ owner, parameter }) => {
        await streams.delete(owner, parameter("stream"));
        links.expireAll();
        return {};
      },
    ),
  ];
}

function defineContentRoutes({ content, recipes }: Services): Route[] {
  return [
    defineRoute(
      {
        id: "getStreamLive",
        method: "GET",
        path: `${STREAM}/live/:file`,
        summary: "HLS of whichever broadcast runs. The master playlist is live.m3u8.",
        response: "file",
      },
      (request) => content.serveLive(getPath(request), request.parameter("file"), request.s3Origin),
    ),
    defineRoute(
      {
        id: "getStreamArchive",
        method: "GET",
        path: `${STREAM}/archive/:from/:to/:file`,
        summary: "HLS of up to an hour of the archive. The master playlist is archive.m3u8.",
        response: "file",
      },
      (request) => {
        const { parameter, s3Origin } = request;
        const interval = parseInterval(parameter("from"), parameter("to"));
        return content.serveArchive(getPath(request), interval, parameter("file"), s3Origin);
      },
    ),
    defineRoute(
      {
        id: "readStreamRows",
        method: "GET",
        path: `${STREAM}/rows/:file`,
        summary: "The rows of a function, across broadcasts.",
        query: RowsQuery,
        response: RowsPage,
      },
      async (request) => {
        const { parameter, query, holdMemory } = request;
        const { until_unix_ms: untilUnixMs = Infinity } = query;
        if (untilUnixMs <= query.since_unix_ms) {
          throw new ApiError(400, "bad-request", "until_unix_ms must be later than since_unix_ms.");
        }

        const rowsRequest = { after: query.after, sinceUnixMs: query.since_unix_ms, holdMemory };
        const page = await content.readRows(getPath(request), parameter("file"), rowsRequest);
        return endBefore(page, untilUnixMs, query.after);
      },
    ),
    defineRoute(
      {
        id: "exportStream",
        method: "POST",
        path: `${STREAM}/exports`,
        summary: "Makes a video of an interval of the stream's archive, as a new job.",
        body: NewExport,
        response: JobReference,
      },
      async (request) => {
        const { recipe: name, ...interval } = request.body;
        const recipe = name === undefined ? undefined : findRecipe(await recipes(), name);
        return { job: await content.export(getPath(request), interval, recipe) };
      },
    ),
  ];
}

/** Cuts off a page's rows from a time on. Its cursor then continues at that time. */
function endBefore(page: RowsPage, untilUnixMs: number, after: string | undefined): RowsPage {
  const count = page.rows.findIndex((row) => Number(row.unix_ms) >= untilUnixMs);
  if (count < 0) return page;

  // A cursor that is already beyond that time must not go back.
  const next = count === 0 && after ? after : `s${untilUnixMs}`;
  return { rows: page.rows.slice(0, count), next, is_complete: true };
}

function getPath({ owner, parameter }: ApiRequest): StreamPath {
  return { owner, id: parameter("stream") };
}
