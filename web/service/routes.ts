// The table of API routes, which `app.ts` serves and `openapi.ts` describes.

import { z } from "zod";
import { ApiError } from "./api-error.ts";
import { restrictCluster } from "./cluster.ts";
import { isFinished } from "./job-state.ts";
import type { FileResponse, JobFiles } from "./job-files.ts";
import { describeRecipe, findRecipe } from "./recipes.ts";
import { defineRoute, Empty } from "./route.ts";
import type { ApiRequest, Route, Services } from "./route.ts";
import {
  Cluster,
  ClusterHistory,
  Health,
  Job,
  JobPage,
  JobReference,
  Me,
  NewToken,
  NewUpload,
  NewWatermark,
  PartRequest,
  PartUrl,
  Recipe,
  RowsPage,
  SharedVideo,
  Token,
  TokenWithSecret,
  Upload,
  UploadedParts,
  Watermark,
} from "./schema.ts";
import { defineStreamRoutes } from "./stream-routes.ts";
import { hideInstances, Trace } from "./traces.ts";

const NewShare = z.object({ days: z.number().int().min(1).max(365) });

export function createRoutes(services: Services): Route[] {
  return [
    ...defineTokenRoutes(services),
    ...defineStreamRoutes(services),
    ...defineInfoRoutes(services),
    ...defineUploadRoutes(services),
    ...defineJobRoutes(services),
    ...defineShareLinkRoutes(services),
  ];
}

function serveOutput(
  files: JobFiles,
  job: Job,
  request: ApiRequest<unknown>,
): Promise<FileResponse> {
  const isDownload = request.query("download") !== undefined;
  return files.serveOutput(job, request.parameter("file"), isDownload, request.s3Origin);
}

/** These routes are open to everybody who has the link to a shared video. */
function defineShareLinkRoutes({ actions, files }: Services): Route[] {
  const getJob = ({ parameter }: ApiRequest<unknown>) =>
    actions.getShared(parameter("job"), parameter("secret"));

  return [
    defineRoute(
      "GET",
      "/api/shared/:job/:secret",
      "A shared video. Needs no sign-in.",
      { response: SharedVideo },
      async (request) => {
        const job = await getJob(request);
        return {
          file: job.file,
          duration_s: job.duration_s,
          outputs: job.outputs,
          contact_sheet: job.contact_sheet,
          reason: job.reason,
          live: job.live,
          is_final: isFinished(job),
          expires_unix_ms: job.share?.expires_unix_ms ?? 0,
        };
      },
    ),
    defineRoute(
      "GET",
      "/api/shared/:job/:secret/files/:file",
      "An output of a shared video.",
      { response: "file" },
      async (request) => serveOutput(files, await getJob(request), request),
    ),
    defineRoute(
      "GET",
      "/api/shared/:job/:secret/live/:file",
      "HLS of a shared broadcast. The master playlist is live.m3u8.",
      { response: "file" },
      async (request) =>
        files.serveLive(await getJob(request), request.parameter("file"), request.s3Origin),
    ),
  ].map((route) => ({ ...route, isPublic: true }));
}

/** A token cannot make tokens, and its stream keys and links end when it is deleted. */
function defineTokenRoutes({ tokens }: Services): Route[] {
  return [
    defineRoute(
      "GET",
      "/api/tokens",
      "Your tokens for scripts.",
      { response: z.array(Token) },
      ({ owner }) => tokens.list(owner),
    ),
    defineRoute(
      "POST",
      "/api/tokens",
      "Creates a token for scripts.",
      { body: NewToken, response: TokenWithSecret },
      (request) => tokens.create(request, request.body.name, request.body.days),
    ),
    defineRoute(
      "DELETE",
      "/api/tokens/:token",
      "Deletes a token by its id. The stream keys and links that it has made end too.",
      { response: Empty },
      async (request) => {
        await tokens.revoke(request.owner, request.parameter("token"));
        return {};
      },
    ),
  ].map((route) => ({ ...route, requiresSession: true }));
}

function defineInfoRoutes({ accounts, quota, recipes, cluster }: Services): Route[] {
  return [
    defineRoute(
      "GET",
      "/api/me",
      "Who is signed in, and what an administrator has set for them.",
      { response: Me },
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
      "GET",
      "/api/recipes",
      "The recipes for transcoding a video. The first one is the default.",
      { response: z.array(Recipe) },
      async () => (await recipes()).map(describeRecipe),
    ),
    defineRoute(
      "GET",
      "/api/cluster",
      "The cluster's health, or null if unknown. Administrators also get instances and alarms.",
      { response: z.union([Cluster, Health]).nullable() },
      async ({ owner }) => {
        const status = await cluster.read();
        return status && restrictCluster(status, await accounts.isAdmin(owner));
      },
    ),
    defineRoute(
      "GET",
      "/api/cluster/history",
      "The waiting work, workers and failures of the last day. Only for administrators.",
      { response: ClusterHistory },
      async ({ owner }) => {
        if (await accounts.isAdmin(owner)) return cluster.readHistory();
        const advice = `Ask an operator to run \`vpctl user set ${owner} --admin true\`.`;
        throw new ApiError(403, "admin-only", `Only administrators can see this. ${advice}`);
      },
    ),
  ];
}

function defineUploadRoutes({ uploads, recipes, watermarks }: Services): Route[] {
  return [
    defineRoute(
      "POST",
      "/api/uploads",
      "Begins an upload.",
      { body: NewUpload, response: Upload },
      async ({ owner, body }) => {
        const recipe = findRecipe(await recipes(), body.recipe);
        await watermarks.validateEdits(owner, body.edits);
        return uploads.begin(owner, body, recipe);
      },
    ),
    defineRoute(
      "POST",
      "/api/watermarks",
      "Stores the image of a watermark, for the edits of uploads.",
      { body: NewWatermark, response: Watermark },
      async ({ owner, body }) => ({
        image: await watermarks.add(owner, Buffer.from(body.png, "base64")),
      }),
    ),
    defineRoute(
      "DELETE",
      "/api/uploads",
      "Aborts all your uploads.",
      { response: Empty },
      async (request) => {
        await uploads.abortAll(request.owner);
        return {};
      },
    ),
    defineRoute(
      "GET",
      "/api/uploads/:upload",
      "The parts that have arrived.",
      { response: UploadedParts },
      ({ owner, parameter }) => uploads.parts(owner, parameter("upload")),
    ),
    defineRoute(
      "POST",
      "/api/uploads/:upload/parts",
      "A URL for one part, valid for 15 minutes.",
      { body: PartRequest, response: PartUrl },
      (request) =>
        uploads.signPart(
          request.owner,
          request.parameter("upload"),
          request.body,
          request.s3Origin,
        ),
    ),
    defineRoute(
      "POST",
      "/api/uploads/:upload/complete",
      "Creates a job from the uploaded parts. A repeated call returns the same job.",
      { response: JobReference },
      async ({ owner, parameter }) => ({ job: await uploads.complete(owner, parameter("upload")) }),
    ),
    defineRoute(
      "DELETE",
      "/api/uploads/:upload",
      "Aborts an upload and deletes its parts.",
      { response: Empty },
      async ({ owner, parameter }) => {
        await uploads.abort(owner, parameter("upload"));
        return {};
      },
    ),
  ];
}

function defineJobRoutes({ index, actions, files, rows, accounts }: Services): Route[] {
  return [
    defineRoute(
      "GET",
      "/api/jobs",
      "The open jobs and the newest ones, newest first. With ?after=NEXT: the next older ones.",
      { response: JobPage },
      async ({ owner, query }) => {
        const after = query("after");
        if (after === undefined || /^\d+-\w{20}$/.test(after)) return index.listPage(owner, after);
        throw new ApiError(400, "bad-request", "after: expected `next` of an earlier response.");
      },
    ),
    defineRoute("GET", "/api/jobs/:job", "One job.", { response: Job }, ({ owner, parameter }) =>
      actions.get(owner, parameter("job")),
    ),
    defineRoute(
      "GET",
      "/api/jobs/:job/trace",
      "Where the time of a finished job went.",
      { response: Trace },
      async ({ owner, parameter }) => {
        const trace = await files.readTrace(await actions.get(owner, parameter("job")));
        return (await accounts.isAdmin(owner)) ? trace : hideInstances(trace);
      },
    ),
    defineRoute(
      "POST",
      "/api/jobs/:job/cancel",
      "Stops a job.",
      { response: Empty },
      async ({ owner, parameter }) => {
        await actions.cancel(owner, parameter("job"));
        return {};
      },
    ),
    defineRoute(
      "POST",
      "/api/jobs/:job/retry",
      "Processes the same file or export again, as a new job, or resumes a job that is `held`.",
      { response: JobReference },
      async ({ owner, parameter }) => ({
        job: await actions.retry(owner, parameter("job")),
      }),
    ),
    defineRoute(
      "DELETE",
      "/api/jobs/:job",
      "Deletes a finished job: the original or the archive, the results and the records.",
      { response: Empty },
      async (request) => {
        const { file } = await actions.delete(request.owner, request.parameter("job"));
        request.audit.addFields({ file });
        return {};
      },
    ),
    defineRoute(
      "GET",
      "/api/jobs/:job/files/:file",
      "An output. With ?download it is saved, not displayed.",
      { response: "file" },
      async (request) => {
        const job = await actions.getForPlayback(request.owner, request.parameter("job"));
        return serveOutput(files, job, request);
      },
    ),
    defineRoute(
      "GET",
      "/api/jobs/:job/rows/:file",
      "The rows of a function, also while its broadcast runs. ?after=NEXT continues, and " +
        "?after=latest begins near the end. ?from_s=T begins shortly before T.",
      { response: RowsPage },
      async ({ owner, parameter, query, holdMemory }) => {
        const job = await actions.getForLivePlayback(owner, parameter("job"));
        const request = { after: query("after"), fromS: query("from_s"), holdMemory };
        return rows.read(job, parameter("file"), request);
      },
    ),
    defineRoute(
      "POST",
      "/api/jobs/:job/share",
      "Creates a link with which anybody can watch the video.",
      { body: NewShare, response: Job },
      (request) => actions.share(request, request.parameter("job"), request.body.days),
    ),
    defineRoute("DELETE", "/api/jobs/:job/share", "Stops sharing.", { response: Job }, (request) =>
      actions.stopSharing(request.owner, request.parameter("job")),
    ),
    defineRoute(
      "GET",
      "/api/jobs/:job/preview/:file",
      "HLS of a video that is being processed. The master playlist is preview.m3u8.",
      { response: "file" },
      async ({ owner, parameter, s3Origin }) => {
        const job = await actions.getForPreview(owner, parameter("job"));
        return files.servePreview(job, parameter("file"), s3Origin);
      },
    ),
  ];
}
