// The API as one table. `app.ts` serves it, `openapi.ts` describes it.

import { z } from "zod";
import type { Accounts, Caller } from "./accounts.ts";
import type { Actions, TextFile } from "./actions.ts";
import type { ClusterWatch } from "./cluster.ts";
import { isOver } from "./job.ts";
import type { JobIndex } from "./job-index.ts";
import type { Quota } from "./quota.ts";
import { Refusal } from "./api-error.ts";
import type { Origin } from "./s3.ts";
import {
  Cluster,
  Job,
  JobName,
  MadeToken,
  Me,
  NewStream,
  NewToken,
  NewUpload,
  NewWatermark,
  PartRequest,
  PartUrl,
  Recipe,
  SharedVideo,
  Snapshot,
  StreamList,
  StreamWithKey,
  Token,
  Upload,
  UploadedParts,
  Watermark,
} from "./schema.ts";
import type { Streams } from "./streams.ts";
import type { Tokens } from "./tokens.ts";
import type { Uploads } from "./uploads.ts";
import type { Watermarks } from "./watermarks.ts";

export interface Call<Body> extends Caller {
  /** A parameter of the path. */
  parameter: (name: string) => string;
  /** A parameter of the query string. */
  query: (name: string) => string | undefined;
  body: Body;
  /** How this browser reaches S3. */
  s3: Origin;
}

export interface Route {
  method: "GET" | "POST" | "DELETE";
  path: string;
  summary: string;
  body: z.ZodType | undefined;
  /** JSON of this form, or "file" if `run` returns a URL or a text. */
  answer: z.ZodType | "file";
  /** Only for a person who is signed in, not for a token. */
  isPersonal?: boolean;
  run: (call: Call<never>) => Promise<unknown>;
}

export interface Services {
  index: JobIndex;
  uploads: Uploads;
  actions: Actions;
  recipes: () => Promise<Recipe[]>;
  cluster: ClusterWatch;
  accounts: Accounts;
  quota: Quota;
  tokens: Tokens;
  streams: Streams;
  watermarks: Watermarks;
}

/** Checks `run` against the types of body and answer. */
function route<Body extends z.ZodType = z.ZodUndefined, Answer extends z.ZodType | "file" = "file">(
  method: Route["method"],
  path: string,
  summary: string,
  types: { body?: Body; answer: Answer },
  run: (
    call: Call<z.infer<Body>>,
  ) => Promise<Answer extends z.ZodType ? z.infer<Answer> : string | TextFile>,
): Route {
  return { method, path, summary, body: types.body, answer: types.answer, run };
}

const Nothing = z.object({});
const Days = z.object({ days: z.number().int().min(1).max(365) });

function outputOf(
  actions: Actions,
  call: Pick<Call<never>, "parameter" | "query" | "s3">,
  job: Job,
): Promise<string | TextFile> {
  return actions.output(job, call.parameter("file"), call.query("download") !== undefined, call.s3);
}

/** For everybody who has the address of a shared video. */
export function publicRoutes({ actions }: Services): Route[] {
  const shared = (call: Call<never>) =>
    actions.shared(call.parameter("job"), call.parameter("secret"));
  return [
    route(
      "GET",
      "/api/shared/:job/:secret",
      "A shared video. Needs no sign-in.",
      { answer: SharedVideo },
      async (call) => {
        const job = await shared(call as never);
        const { file, duration_s, outputs, contact_sheet, reason, live } = job;
        const [is_final, expires_unix_ms] = [isOver(job), job.share?.expires_unix_ms ?? 0];
        return {
          file,
          duration_s,
          outputs,
          contact_sheet,
          reason,
          live,
          is_final,
          expires_unix_ms,
        };
      },
    ),
    route(
      "GET",
      "/api/shared/:job/:secret/files/:file",
      "An output of a shared video.",
      { answer: "file" },
      async (call) => outputOf(actions, call, await shared(call as never)),
    ),
    route(
      "GET",
      "/api/shared/:job/:secret/live/:file",
      "HLS of a shared broadcast. It begins at live.m3u8.",
      { answer: "file" },
      async (call) => actions.live(await shared(call as never), call.parameter("file"), call.s3),
    ),
  ];
}

/** A token cannot make tokens, and its stream keys and links end when it is deleted. */
function tokenRoutes({ tokens }: Services): Route[] {
  return [
    route(
      "GET",
      "/api/tokens",
      "Your tokens for scripts.",
      { answer: z.array(Token) },
      ({ owner }) => tokens.list(owner),
    ),
    route(
      "POST",
      "/api/tokens",
      "Makes a token for scripts.",
      { body: NewToken, answer: MadeToken },
      (call) => tokens.make(call, call.body.name, call.body.days),
    ),
    route(
      "DELETE",
      "/api/tokens/:token",
      "Deletes a token by its id. The stream keys and links that it has made end too.",
      { answer: Nothing },
      async (call) => {
        await tokens.end(call.owner, call.parameter("token"));
        return {};
      },
    ),
  ].map((one) => ({ ...one, isPersonal: true }));
}

function streamRoutes({ streams, actions }: Services): Route[] {
  return [
    route("GET", "/api/streams", "Your live streams.", { answer: StreamList }, ({ owner }) =>
      streams.list(owner),
    ),
    route(
      "POST",
      "/api/streams",
      "Makes a live stream. Each broadcast that is sent to it becomes a job.",
      { body: NewStream, answer: StreamWithKey },
      (call) => streams.create(call, call.body.name),
    ),
    route(
      "POST",
      "/api/streams/:stream/key",
      "Replaces the key. A broadcast that runs ends, and its recording stays.",
      { answer: StreamWithKey },
      (call) => streams.replaceKey(call, call.parameter("stream")),
    ),
    route(
      "DELETE",
      "/api/streams/:stream",
      "Deletes a stream. A broadcast that runs ends, and all recordings stay.",
      { answer: Nothing },
      async ({ owner, parameter }) => {
        await streams.delete(owner, parameter("stream"));
        return {};
      },
    ),
    route(
      "GET",
      "/api/jobs/:job/live/:file",
      "HLS of a broadcast. It begins at live.m3u8.",
      { answer: "file" },
      async ({ owner, parameter, s3 }) =>
        actions.live(await actions.watched(owner, parameter("job")), parameter("file"), s3),
    ),
  ];
}

export function routes(services: Services): Route[] {
  const { index, uploads, actions, recipes, cluster, accounts, quota, watermarks } = services;
  return [
    ...tokenRoutes(services),
    ...streamRoutes(services),
    route(
      "GET",
      "/api/me",
      "Who is signed in, and what an administrator has set for them.",
      { answer: Me },
      async (call) => {
        const { bytes, unfinished } = await quota.usage(call.owner);
        return {
          user: call.owner,
          used_bytes: bytes,
          unfinished_uploads: unfinished.filter((one) => one.upload_id).length,
          has_password: await accounts.hasPassword(call.owner),
          quota_bytes: await quota.bytesAllowed(call.owner),
          keep_days: (await accounts.limits(call.owner)).keepDays,
        };
      },
    ),
    route(
      "GET",
      "/api/recipes",
      "The recipes for transcoding a video. The first one is the default.",
      { answer: z.array(Recipe) },
      recipes,
    ),
    route(
      "GET",
      "/api/cluster",
      "The instances, what runs on them, and what changed. Null while that is not known.",
      { answer: Cluster.nullable() },
      () => cluster.read(),
    ),
    route(
      "POST",
      "/api/uploads",
      "Begins an upload.",
      { body: NewUpload, answer: Upload },
      async ({ owner, body }) => {
        const known = await recipes();
        if (!known.some((one) => one.name === body.recipe)) {
          throw new Refusal(
            400,
            "recipe-unknown",
            `There is no recipe "${body.recipe}". ` +
              `Choose one of: ${known.map((one) => one.name).join(", ")}.`,
          );
        }
        await watermarks.check(owner, body.edits);
        return uploads.begin(owner, body);
      },
    ),
    route(
      "POST",
      "/api/watermarks",
      "Stores the image of a watermark, for the edits of uploads.",
      { body: NewWatermark, answer: Watermark },
      async ({ owner, body }) => ({
        image: await watermarks.add(owner, Buffer.from(body.png, "base64")),
      }),
    ),
    route("DELETE", "/api/uploads", "Ends all your uploads.", { answer: Nothing }, async (call) => {
      await uploads.abortAll(call.owner);
      return {};
    }),
    route(
      "GET",
      "/api/uploads/:upload",
      "The parts that have arrived.",
      { answer: UploadedParts },
      ({ owner, parameter }) => uploads.parts(owner, parameter("upload")),
    ),
    route(
      "POST",
      "/api/uploads/:upload/parts",
      "A URL for one part, valid for 15 minutes.",
      { body: PartRequest, answer: PartUrl },
      (call) => uploads.signPart(call.owner, call.parameter("upload"), call.body, call.s3),
    ),
    route(
      "POST",
      "/api/uploads/:upload/complete",
      "Makes a job of the uploaded parts. A repeated call returns the same job.",
      { answer: JobName },
      async ({ owner, parameter }) => ({ job: await uploads.complete(owner, parameter("upload")) }),
    ),
    route(
      "DELETE",
      "/api/uploads/:upload",
      "Ends an upload and deletes its parts.",
      { answer: Nothing },
      async ({ owner, parameter }) => {
        await uploads.abort(owner, parameter("upload"));
        return {};
      },
    ),
    route(
      "GET",
      "/api/jobs",
      "The open jobs and the newest ones, newest first. With ?after=NEXT: the next older ones.",
      { answer: Snapshot },
      async ({ owner, query }) => {
        const after = query("after");
        if (after === undefined || /^\d+-\w{20}$/.test(after)) return index.page(owner, after);
        throw new Refusal(400, "bad-request", "after: expected `next` of an earlier answer.");
      },
    ),
    route("GET", "/api/jobs/:job", "One job.", { answer: Job }, ({ owner, parameter }) =>
      actions.job(owner, parameter("job")),
    ),
    route(
      "POST",
      "/api/jobs/:job/cancel",
      "Stops a job.",
      { answer: Nothing },
      async ({ owner, parameter }) => {
        await actions.cancel(owner, parameter("job"));
        return {};
      },
    ),
    route(
      "POST",
      "/api/jobs/:job/retry",
      "Processes the same file again, as a new job.",
      { answer: JobName },
      async ({ owner, parameter }) => ({
        job: await actions.retry(owner, parameter("job")),
      }),
    ),
    route(
      "DELETE",
      "/api/jobs/:job",
      "Deletes a finished job: the original, the results and the records.",
      { answer: Nothing },
      async (call) => {
        await actions.delete(call.owner, call.parameter("job"));
        return {};
      },
    ),
    route(
      "GET",
      "/api/jobs/:job/files/:file",
      "An output. With ?download it is saved, not displayed.",
      { answer: "file" },
      async (call) =>
        outputOf(actions, call, await actions.played(call.owner, call.parameter("job"))),
    ),
    route(
      "POST",
      "/api/jobs/:job/share",
      "Makes a page on which anybody with its address can watch the video.",
      { body: Days, answer: Job },
      (call) => actions.share(call, call.parameter("job"), call.body.days),
    ),
    route("DELETE", "/api/jobs/:job/share", "Stops sharing.", { answer: Job }, (call) =>
      actions.stopSharing(call.owner, call.parameter("job")),
    ),
    route(
      "GET",
      "/api/jobs/:job/preview/:file",
      "HLS of a video that is being processed. It begins at preview.m3u8, and grows.",
      { answer: "file" },
      (call) => actions.preview(call.owner, call.parameter("job"), call.parameter("file"), call.s3),
    ),
  ];
}
