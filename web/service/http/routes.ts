// The table of API routes, which `app.ts` serves and `openapi.ts` describes.

import { z } from "zod";
import { hideInstances, Trace } from "../content/traces.ts";
import { encodeEdits } from "../jobs/job.ts";
import { describeRecipe, findRecipe } from "../jobs/recipes.ts";
import { JobsQuery } from "../jobs/search.ts";
import { MAX_IMAGE_BYTES, mergeEdits } from "../model/edits.ts";
import {
  Cluster,
  ClusterHistory,
  Empty,
  Health,
  Job,
  JobPage,
  JobReference,
  Me,
  NewImport,
  NewSubtitles,
  NewUpload,
  NewWatermark,
  PartRequest,
  PartUrl,
  Recipe,
  Retry,
  RowsPage,
  StoredSubtitles,
  Upload,
  UploadedParts,
  Watermark,
} from "../model/schema.ts";
import { MAX_SUBTITLE_BYTES } from "../model/subtitles.ts";
import { restrictCluster } from "./cluster.ts";
import { streamEvents } from "./events.ts";
import { defineLinkRoutes } from "./link-routes.ts";
import { defineRoute, DownloadQuery } from "./route.ts";
import type { Route, Services } from "./route.ts";
import { authenticate, defineSessionRoutes, defineTokenRoutes } from "./session.ts";
import { defineStreamRoutes } from "./stream-routes.ts";

const UPLOAD = "/api/uploads/:upload";
const JOB = "/api/jobs/:job";

const RowsQuery = z.strictObject({
  after: z
    .string()
    .optional()
    .describe("`next` of the previous page, or `latest` to begin near the end"),
  from_s: z.number().min(0).optional().describe("the first page begins shortly before this time"),
});

export function createRoutes(services: Services): Route[] {
  return [
    ...defineUploadRoutes(services),
    ...defineJobRoutes(services),
    ...defineSubtitleRoutes(services),
    ...defineResultRoutes(services),
    ...defineStreamRoutes(services),
    ...defineLinkRoutes(services),
    ...defineInfoRoutes(services),
    ...defineTokenRoutes(services),
    ...defineSessionRoutes(services),
  ];
}

function defineInfoRoutes(services: Services): Route[] {
  const { accounts, quota, recipes, cluster } = services;
  return [
    defineRoute(
      {
        id: "getMe",
        method: "GET",
        path: "/api/me",
        summary: "Who is signed in, and what an administrator has set for them.",
        response: Me,
      },
      async (request) => {
        const { bytes, unfinished } = await quota.readUsage(request.owner);
        return {
          user: request.owner,
          used_bytes: bytes,
          unfinished_uploads: unfinished.filter((upload) => upload.upload_id).length,
          has_password: await accounts.hasPassword(request.owner),
          quota_bytes: await quota.readQuotaBytes(request.owner),
          keep_days: (await accounts.readLimits(request.owner)).keepDays,
        };
      },
    ),
    defineRoute(
      {
        id: "listRecipes",
        method: "GET",
        path: "/api/recipes",
        summary: "The recipes for transcoding a video. The first one is the default.",
        response: z.array(Recipe),
      },
      async () => (await recipes()).map(describeRecipe),
    ),
    defineRoute(
      {
        id: "followEvents",
        method: "GET",
        path: "/api/events",
        summary:
          "Server-sent events: `state` has a JobPage with the newest and all open jobs, " +
          "`job` a Job that has changed, `gone` the id of a deleted one, and `cluster` its " +
          "health. `alive` comes every 10 s. Reconnect after `renew`.",
        response: "events",
      },
      ({ context, owner }) =>
        streamEvents(context, services, owner, () => authenticate(context, services)),
    ),
    defineRoute(
      {
        id: "getCluster",
        method: "GET",
        path: "/api/cluster",
        summary: "The cluster's health, or null if unknown. Administrators also get its instances.",
        response: z.union([Cluster, Health]).nullable(),
      },
      async ({ owner }) => {
        const status = await cluster.read();
        return status && restrictCluster(status, await accounts.isAdmin(owner));
      },
    ),
    defineRoute(
      {
        id: "getClusterHistory",
        method: "GET",
        path: "/api/cluster/history",
        summary: "The waiting work, workers and failures of the last day. Only for administrators.",
        response: ClusterHistory,
      },
      async ({ owner }) => {
        await accounts.requireAdmin(owner);
        return cluster.readHistory();
      },
    ),
  ];
}

function defineUploadRoutes({ uploads, recipes, watermarks, subtitles }: Services): Route[] {
  return [
    defineRoute(
      {
        id: "createUpload",
        method: "POST",
        path: "/api/uploads",
        summary: "Begins an upload. Its job begins by itself once the file is PUT to `url`.",
        body: NewUpload,
        isRepeatable: true,
        response: Upload,
      },
      async (request) => {
        const { owner, body } = request;
        const recipe = findRecipe(await recipes(), body.recipe);
        await watermarks.validateEdits(owner, body.edits ?? {});
        await subtitles.validate(owner, body.subtitles);
        return uploads.begin(owner, body, recipe, request);
      },
    ),
    defineRoute(
      {
        id: "getUpload",
        method: "GET",
        path: UPLOAD,
        summary: "The parts that have arrived, or the job that the upload has become.",
        response: UploadedParts,
      },
      ({ owner, parameter }) => uploads.parts(owner, parameter("upload")),
    ),
    defineRoute(
      {
        id: "signPart",
        method: "POST",
        path: `${UPLOAD}/parts`,
        summary: "A URL for one part of a multipart upload, valid for 15 minutes.",
        body: PartRequest,
        response: PartUrl,
      },
      ({ owner, parameter, body, s3Origin }) =>
        uploads.signPart(owner, parameter("upload"), body, s3Origin),
    ),
    defineRoute(
      {
        id: "completeUpload",
        method: "POST",
        path: `${UPLOAD}/complete`,
        summary: "Returns the job of a file that has arrived. Only a multipart upload needs this.",
        response: JobReference,
      },
      async ({ owner, parameter }) => ({ job: await uploads.complete(owner, parameter("upload")) }),
    ),
    defineRoute(
      {
        id: "abortUpload",
        method: "DELETE",
        path: UPLOAD,
        summary: "Aborts an upload and deletes its parts.",
        response: Empty,
      },
      async ({ owner, parameter }) => {
        await uploads.abort(owner, parameter("upload"));
        return {};
      },
    ),
    defineRoute(
      {
        id: "abortAllUploads",
        method: "DELETE",
        path: "/api/uploads",
        summary: "Aborts all your uploads.",
        response: Empty,
      },
      async (request) => {
        await uploads.abortAll(request.owner);
        return {};
      },
    ),
    defineRoute(
      {
        id: "addWatermark",
        method: "POST",
        path: "/api/watermarks",
        summary: "Stores the image of a watermark, for the edits of uploads.",
        body: NewWatermark,
        fileBytes: MAX_IMAGE_BYTES,
        response: Watermark,
      },
      async ({ owner, body }) => ({
        image: await watermarks.add(owner, Buffer.from(body.png, "base64")),
      }),
    ),
  ];
}

function defineJobRoutes({
  search,
  actions,
  imports,
  recipes,
  watermarks,
  subtitles,
  links,
}: Services): Route[] {
  return [
    defineRoute(
      {
        id: "listJobs",
        method: "GET",
        path: "/api/jobs",
        summary: "The jobs that meet all conditions, newest first. The list can be 10 s old.",
        query: JobsQuery,
        response: JobPage,
      },
      ({ owner, query }) => search.listPage(owner, query),
    ),
    defineRoute(
      {
        id: "importObject",
        method: "POST",
        path: "/api/jobs",
        summary: "Submits an object in one of the operator's buckets. Only for administrators.",
        body: NewImport,
        isRepeatable: true,
        response: JobReference,
      },
      async ({ owner, body, requestDigest }) => {
        const { source, destination, metadata, edits = {} } = body;
        const recipe = findRecipe(await recipes(), body.recipe);
        await watermarks.validateEdits(owner, edits);
        await subtitles.validate(owner, body.subtitles);

        const wanted = {
          source,
          destination,
          metadata,
          recipe: recipe.name,
          recipe_version: recipe.version,
          edits: encodeEdits(edits),
          subtitles: body.subtitles,
        };
        return { job: await imports.submit(owner, wanted, requestDigest) };
      },
    ),
    defineRoute(
      { id: "getJob", method: "GET", path: JOB, summary: "One job.", response: Job },
      ({ owner, parameter }) => actions.get(owner, parameter("job")),
    ),
    defineRoute(
      {
        id: "cancelJob",
        method: "POST",
        path: `${JOB}/cancel`,
        summary: "Stops a job.",
        response: Empty,
      },
      async ({ owner, parameter }) => {
        await actions.cancel(owner, parameter("job"));
        return {};
      },
    ),
    defineRoute(
      {
        id: "retryJob",
        method: "POST",
        path: `${JOB}/retry`,
        summary:
          "Makes a new job from the same original, also with another recipe or edits, " +
          "or resumes a job that is `held`.",
        body: Retry,
        response: JobReference,
      },
      async ({ owner, parameter, body }) => {
        const job = await actions.getOwned(owner, parameter("job"));
        const recipe =
          body.recipe === undefined ? undefined : findRecipe(await recipes(), body.recipe);
        const kept = body.clear_edits ? {} : job.edits;
        const edits =
          body.edits || body.clear_edits ? mergeEdits(body.edits ?? {}, kept) : undefined;
        if (recipe || edits) await watermarks.validateEdits(owner, edits ?? kept);
        return { job: await actions.retry(owner, job.job, { recipe, edits }) };
      },
    ),
    defineRoute(
      {
        id: "deleteJob",
        method: "DELETE",
        path: JOB,
        summary: "Deletes a finished job: its upload or archive, its results and its link.",
        response: Empty,
      },
      async (request) => {
        const { file } = await actions.delete(request.owner, request.parameter("job"));
        links.expireAll();
        request.audit.addFields({ file });
        return {};
      },
    ),
  ];
}

function defineSubtitleRoutes({ actions, subtitles }: Services): Route[] {
  return [
    defineRoute(
      {
        id: "storeSubtitles",
        method: "POST",
        path: "/api/subtitles",
        summary: "Stores the subtitle files of one video, for its upload or import.",
        body: NewSubtitles,
        fileBytes: MAX_SUBTITLE_BYTES,
        response: StoredSubtitles,
      },
      async ({ owner, body }) => ({ subtitles: await subtitles.add(owner, body.files) }),
    ),
    defineRoute(
      {
        id: "addJobSubtitles",
        method: "POST",
        path: `${JOB}/subtitles`,
        summary:
          "Makes a new job that copies the outputs of a finished one, and adds these subtitles " +
          "or replaces those of the same language.",
        body: NewSubtitles,
        fileBytes: MAX_SUBTITLE_BYTES,
        response: JobReference,
      },
      async ({ owner, parameter, body }) => ({
        job: await actions.addSubtitles(owner, parameter("job"), body.files),
      }),
    ),
  ];
}

function defineResultRoutes({ actions, files, rows, accounts }: Services): Route[] {
  return [
    defineRoute(
      {
        id: "getJobFile",
        method: "GET",
        path: `${JOB}/files/:file`,
        summary: "An output.",
        query: DownloadQuery,
        response: "file",
      },
      async ({ owner, parameter, query, s3Origin }) => {
        const job = await actions.getForPlayback(owner, parameter("job"));
        return files.serveOutput(job, parameter("file"), query.download !== undefined, s3Origin);
      },
    ),
    defineRoute(
      {
        id: "readJobRows",
        method: "GET",
        path: `${JOB}/rows/:file`,
        summary: "The rows of a function, also while its broadcast runs.",
        query: RowsQuery,
        response: RowsPage,
      },
      async ({ owner, parameter, query, holdMemory }) => {
        const job = await actions.getForLivePlayback(owner, parameter("job"));
        const request = { after: query.after, fromS: query.from_s, holdMemory };
        return rows.read(job, parameter("file"), request);
      },
    ),
    defineRoute(
      {
        id: "getJobPreview",
        method: "GET",
        path: `${JOB}/preview/:file`,
        summary: "HLS of a video that is being processed. The master playlist is preview.m3u8.",
        response: "file",
      },
      async ({ owner, parameter, s3Origin }) => {
        const job = await actions.getForPreview(owner, parameter("job"));
        return files.servePreview(job, parameter("file"), s3Origin);
      },
    ),
    defineRoute(
      {
        id: "getJobLive",
        method: "GET",
        path: `${JOB}/live/:file`,
        summary: "HLS of a broadcast. The master playlist is live.m3u8.",
        response: "file",
      },
      async ({ owner, parameter, s3Origin }) => {
        const job = await actions.getForLivePlayback(owner, parameter("job"));
        return files.serveLive(job, parameter("file"), s3Origin);
      },
    ),
    defineRoute(
      {
        id: "getJobTrace",
        method: "GET",
        path: `${JOB}/trace`,
        summary: "Where the time of a finished job went.",
        response: Trace,
      },
      async ({ owner, parameter }) => {
        const trace = await files.readTrace(await actions.get(owner, parameter("job")));
        return (await accounts.isAdmin(owner)) ? trace : hideInstances(trace);
      },
    ),
  ];
}
