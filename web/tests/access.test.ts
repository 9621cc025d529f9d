// What a link, a stranger's page and another user cannot reach, for every route in openapi.json.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { keys } from "../service/storage/records.ts";
import { createApiClient, getSharedPath } from "./support/api-client.ts";
import { formatRows, ROWS_NAME, submitBroadcast } from "./support/fake-broadcast.ts";
import { submitVideo } from "./support/fake-pipeline.ts";
import { defaultFixture } from "./support/fixtures.ts";
import { buckets, startHarness } from "./support/harness.ts";

const harness = await startHarness();
after(() => harness.stop());
await harness.put(buckets.cluster, keys.LIVE_INGEST, '{"rtmp": "rtmp://h", "srt": "srt://h"}');

const cookie = await harness.createUser("anna");
const anna = createApiClient(harness.url, cookie);
// Not even an administrator sees the videos of others.
const ben = createApiClient(harness.url, await harness.createAdmin("ben"));
const nobody = createApiClient(harness.url, "");
const create = async (path: string, body: object = {}) =>
  (await anna.request("POST", path, body)).body;

const rows = formatRows([{ time_s: 0, face: "private" }]);
const { outputs, files } = defaultFixture();
const video = await submitVideo(harness, "private.mp4", Date.now(), "anna", {
  outputs: [...outputs, { kind: "rows", name: ROWS_NAME }],
  files: { ...files, [ROWS_NAME]: Buffer.from(rows) },
});
await video.plan();
await video.finish("The function has raised: private");
await harness.put(
  buckets.results,
  keys.trace(video.id),
  JSON.stringify({
    job: video.id,
    status: "done",
    start_unix_ms: 0,
    end_unix_ms: 1,
    is_partial: false,
    spans: [],
    events: [],
  }),
);

const running = await submitVideo(harness, "private too.mp4", Date.now(), "anna");
await running.plan();
await running.transcode(1);

const stream: string = (await create("/api/streams", { name: "private camera" })).id;
const startUnixMs = Date.now() - 60_000;
const broadcast = await submitBroadcast(harness, "private camera", "anna", startUnixMs, stream);
await broadcast.plan();
await broadcast.storeSegment(100);
await broadcast.addRows(20, rows);
await broadcast.pack(2, rows);
await broadcast.report(100, 0, 1);

const videoLink = getSharedPath(await create(`/api/jobs/${video.id}/share`));
const streamLink = getSharedPath(await create(`/api/streams/${stream}/share`));
const { upload } = await create("/api/uploads", { name: "private.mp4", bytes: 5, multipart: true });
const { id: token } = await create("/api/tokens", { name: "private" });
const interval = { from_unix_ms: startUnixMs, to_unix_ms: startUnixMs + 4000 };

/** What differs from the usual parameters, or is needed besides them, for a request to succeed. */
const SPECIAL_CASES: Record<string, { parameters?: object; body?: object }> = {
  getJobPreview: { parameters: { job: running.id, file: "preview.m3u8" } },
  getJobLive: { parameters: { job: broadcast.id, file: "live.m3u8" } },
  readJobRows: { parameters: { file: ROWS_NAME } },
  cancelJob: { parameters: { job: running.id } },
  getStreamLive: { parameters: { file: "live.m3u8" } },
  getStreamArchive: { parameters: { file: "archive.m3u8" } },
  readStreamRows: { parameters: { file: ROWS_NAME } },
  exportStream: { body: interval },
  addJobSubtitles: { body: { files: [{ name: "a.srt", base64: "AAAA" }] } },
  signPart: { body: { number: 1, crc32: "AAAAAA==" } },
};

interface Operation {
  operationId: string;
  security: object[];
}

const document = (await nobody.request("GET", "/api/openapi.json")).body;
const routes = Object.entries<Record<string, Operation>>(document.paths).flatMap(
  ([pattern, methods]) =>
    Object.entries(methods).map(([method, { operationId: id, security }]) => {
      const parameters: Record<string, unknown> = {
        ...{
          job: video.id,
          stream,
          upload,
          token,
          file: "360p.mp4",
          id: video.id,
          secret: "guess",
        },
        ...{ from: interval.from_unix_ms, to: interval.to_unix_ms },
        ...SPECIAL_CASES[id]?.parameters,
      };
      const path = pattern.replace(/{(\w+)}/g, (_, name) => String(parameters[name]));
      const isOpen = security.length === 0;
      return {
        id,
        method: method.toUpperCase(),
        path,
        body: SPECIAL_CASES[id]?.body,
        isOpen,
        namesObject: path !== pattern,
      };
    }),
);

test("only the session's routes and those of links need no credentials", async () => {
  assert.equal(new Set(routes.map(({ id }) => id)).size, routes.length);
  assert.deepEqual(
    routes.filter(({ isOpen }) => isOpen).map(({ id }) => id),
    [
      "getSharedVideo",
      "getSharedFile",
      "getSharedLive",
      "getSharedArchive",
      "getSession",
      "signIn",
      "signOut",
    ],
  );

  const secret = videoLink.split("/").at(-1);
  for (const { id, method, path, body } of routes.filter(({ isOpen }) => !isOpen)) {
    for (const headers of [{}, { authorization: `Bearer anna~${secret}` }] as Record<
      string,
      string
    >[]) {
      assert.equal(await nobody.fetchStatus(method, path, body, headers), 401, id);
    }
  }
});

test("another user reaches nothing that a route names, and finds nothing in a list", async () => {
  for (const { id, method, path, body, isOpen, namesObject } of routes) {
    if (namesObject) assert.equal(await ben.fetchStatus(method, path, body), 404, id);
    if (method !== "GET" || id === "followEvents") continue;

    assert.doesNotMatch(JSON.stringify((await ben.request(method, path)).body), /private|anna/, id);
    // Otherwise a wrong path would pass too.
    const isOwners = namesObject && !isOpen;
    if (isOwners) assert.ok((await anna.fetchStatus(method, path)) < 400, id);
  }
  for (const query of ["owner=anna", "name=private", "owner=anna&state=done"]) {
    assert.deepEqual((await ben.request("GET", `/api/jobs?${query}`)).body.jobs, [], query);
  }
});

test("a stranger's page changes nothing with the user's cookie, and reads only links", async () => {
  const headers = { cookie, origin: "http://evil.example", "sec-fetch-site": "cross-site" };
  for (const { id, method, path } of routes) {
    const response = await fetch(harness.url + path, { method, headers, redirect: "manual" });
    await response.body?.cancel();
    if (method !== "GET") assert.equal(response.status, 403, id);

    const allowedOrigin = path.startsWith("/api/shared/") ? "*" : null;
    assert.equal(response.headers.get("access-control-allow-origin"), allowedOrigin, id);
    assert.equal(response.headers.get("access-control-allow-credentials"), null, id);
  }

  const pages = [
    "/",
    `/videos/${video.id}`,
    "/streams",
    `/streams/${stream}`,
    "/links",
    "/cluster",
  ];
  for (const page of [...pages, videoLink.replace("/api/shared/", "/watch/")]) {
    const response = await fetch(harness.url + page);
    const isDenied = response.headers.get("content-security-policy")!.includes("frame-ancestors");
    assert.deepEqual([response.status, isDenied], [200, pages.includes(page)], page);
  }
});

test("unknown parameters and fields are refused, except in playback addresses", async () => {
  for (const { id, method, path, body, isOpen } of routes) {
    const isPlayback = /^get(Shared|JobFile|JobPreview|JobLive|StreamLive|StreamArchive)/.test(id);
    const response = await anna.request(method, `${path}?utm_source=x`, body);
    if (isPlayback) assert.equal(response.status < 400, !isOpen, id);
    else assert.match(response.body.error, /^query: .*utm_source/, id);

    if (method === "GET") continue;
    assert.equal(await anna.fetchStatus(method, path, { ...body, passthrough: "x" }), 400, id);
  }
  assert.equal(await nobody.fetchStatus("GET", `${videoLink}/files/360p.mp4?_HLS_msn=1`), 303);
});

test("the link of a video serves no rows, records or intermediate files", async () => {
  const shown = (await nobody.request("GET", videoLink)).body;
  assert.doesNotMatch(JSON.stringify({ ...shown, file: "" }), /private|rows\.jsonl|anna/);
  assert.equal(await nobody.fetchStatus("GET", `${videoLink}/files/360p.mp4`), 303);

  const archive = `archive/${interval.from_unix_ms}/${interval.to_unix_ms}/archive.m3u8`;
  const names = [ROWS_NAME, `${ROWS_NAME}?download`, "manifest.json", "private.mp4", "..%2Fx.mp4"];
  const others = [`rows/${ROWS_NAME}`, "trace", "live/live.m3u8", archive];
  for (const rest of [...names.map((name) => `files/${name}`), ...others]) {
    assert.equal(await nobody.fetchStatus("GET", `${videoLink}/${rest}`), 404, rest);
  }

  const early = getSharedPath(await create(`/api/jobs/${running.id}/share`));
  for (const rest of ["preview/preview.m3u8", "files/video-0.m4s", "live/video-0.m4s"]) {
    assert.equal(await nobody.fetchStatus("GET", `${early}/${rest}`), 404, rest);
  }
});

test("the link of a stream or a broadcast serves the live window, and no rows", async () => {
  const broadcastLink = getSharedPath(await create(`/api/jobs/${broadcast.id}/share`));
  const archive = `archive/${interval.from_unix_ms}/${interval.to_unix_ms}`;
  const track = `${archive}/${broadcast.id}.0.m4s`;

  for (const [link, prefix] of [
    [streamLink, `${broadcast.id}.`],
    [broadcastLink, ""],
  ]) {
    assert.doesNotMatch(JSON.stringify((await nobody.request("GET", link!)).body), /rows|anna/);
    assert.equal(await nobody.fetchStatus("GET", `${link}/live/${prefix}live-100.m4s`), 303);

    const names = [
      `${ROWS_NAME}.20`,
      "live-0.m4s",
      "live-v1-0.m4s",
      "watermark.png",
      "..%2Fin%2F0",
    ];
    const others = [`files/${ROWS_NAME}`, `${archive}/archive.m3u8`, track];
    for (const rest of [...names.map((name) => `live/${prefix}${name}`), ...others]) {
      assert.equal(await nobody.fetchStatus("GET", `${link}/${rest}`), 404, rest);
    }
  }

  const link = await create(`/api/streams/${stream}/share`, { includes_archive: true });
  assert.equal(link.archive_url, `${harness.url}${streamLink}/archive/{from}/{to}/archive.m3u8`);
  assert.equal(await nobody.fetchStatus("GET", `${streamLink}/${archive}/archive.m3u8`), 200);
  assert.equal(await nobody.fetchStatus("GET", `${streamLink}/${track}`), 303);
  const archivedRows = `${streamLink}/${archive}/${broadcast.id}.000000000.${ROWS_NAME}`;
  assert.equal(await nobody.fetchStatus("GET", archivedRows), 404);
});
