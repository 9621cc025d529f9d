// The API routes of live streams and their broadcasts.

import { z } from "zod";
import { ApiError } from "./api-error.ts";
import { checkLiveRecipe } from "./recipes.ts";
import { LAST_UNIX_MS } from "./records.ts";
import { defineRoute, Empty } from "./route.ts";
import type { ApiRequest, Route, Services } from "./route.ts";
import {
  JobReference,
  NewExport,
  NewStream,
  RowsPage,
  StreamList,
  StreamWithKey,
} from "./schema.ts";
import type { StreamPath } from "./stream-content.ts";

export function defineStreamRoutes(services: Services): Route[] {
  return [...defineManagementRoutes(services), ...defineContentRoutes(services)];
}

function defineManagementRoutes({ streams, recipes }: Services): Route[] {
  return [
    defineRoute(
      "GET",
      "/api/streams",
      "Your live streams.",
      { response: StreamList },
      ({ owner }) => streams.list(owner),
    ),
    defineRoute(
      "POST",
      "/api/streams",
      "Creates a live stream. Each broadcast that is sent to it becomes a job.",
      { body: NewStream, response: StreamWithKey },
      async (request) => {
        const { recipe } = request.body;
        if (typeof recipe === "string") checkLiveRecipe(await recipes(), recipe);
        return streams.create(request, request.body);
      },
    ),
    defineRoute(
      "POST",
      "/api/streams/:stream/key",
      "Replaces the key. A broadcast that runs ends, and its recording stays.",
      { response: StreamWithKey },
      (request) => streams.replaceKey(request, request.parameter("stream")),
    ),
    defineRoute(
      "DELETE",
      "/api/streams/:stream",
      "Deletes a stream. A broadcast that runs ends, and all recordings and archives stay.",
      { response: Empty },
      async ({ owner, parameter }) => {
        await streams.delete(owner, parameter("stream"));
        return {};
      },
    ),
  ];
}

function defineContentRoutes({ content, actions, files }: Services): Route[] {
  return [
    defineRoute(
      "GET",
      "/api/streams/:stream/live/:file",
      "HLS of whichever broadcast runs. The master playlist is live.m3u8.",
      { response: "file" },
      (request) => content.serveLive(getPath(request), request.parameter("file"), request.s3Origin),
    ),
    defineRoute(
      "GET",
      "/api/streams/:stream/archive/:from/:to/:file",
      "HLS of up to an hour between two Unix times in ms. The master playlist is archive.m3u8.",
      { response: "file" },
      (request) => {
        const { parameter, s3Origin } = request;
        const from_unix_ms = parseUnixMs("from", parameter("from"));
        const to_unix_ms = parseUnixMs("to", parameter("to"));
        const interval = { from_unix_ms, to_unix_ms };
        return content.serveArchive(getPath(request), interval, parameter("file"), s3Origin);
      },
    ),
    defineRoute(
      "GET",
      "/api/streams/:stream/rows/:file",
      "The rows of a function, across broadcasts. ?since_unix_ms=TIME begins at a time, and " +
        "?after=NEXT continues.",
      { response: RowsPage },
      (request) => {
        const { parameter, query, holdMemory } = request;
        const sinceUnixMs = parseUnixMs("since_unix_ms", query("since_unix_ms") ?? "0");
        const rowsRequest = { after: query("after"), sinceUnixMs, holdMemory };
        return content.readRows(getPath(request), parameter("file"), rowsRequest);
      },
    ),
    defineRoute(
      "POST",
      "/api/streams/:stream/exports",
      "Makes a video of an interval of the stream's archive, as a new job.",
      { body: NewExport, response: JobReference },
      async (request) => ({ job: await content.export(getPath(request), request.body) }),
    ),
    defineRoute(
      "GET",
      "/api/jobs/:job/live/:file",
      "HLS of a broadcast. The master playlist is live.m3u8.",
      { response: "file" },
      async ({ owner, parameter, s3Origin }) => {
        const job = await actions.getForLivePlayback(owner, parameter("job"));
        return files.serveLive(job, parameter("file"), s3Origin);
      },
    ),
  ];
}

function getPath({ owner, parameter }: ApiRequest<unknown>): StreamPath {
  return { owner, id: parameter("stream") };
}

function parseUnixMs(name: string, text: string): number {
  const { data: unixMs } = z.coerce.number().int().min(0).max(LAST_UNIX_MS).safeParse(text);
  if (unixMs !== undefined) return unixMs;
  throw new ApiError(400, "bad-request", `${name}: expected a Unix time in milliseconds.`);
}
