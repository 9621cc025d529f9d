// The schemas of the API's requests and responses. The browser code imports only their types.

import { z } from "zod";
import { schemas } from "./record-store.ts";
import { LAST_UNIX_MS, MAX_STREAM_NAME_CHARACTERS } from "./records.ts";
import { POSITIONS } from "./watermark-positions.ts";

const unixMs = z.number().int().describe("Unix time in milliseconds");

export const Output = z.object({
  name: z.string(),
  kind: z
    .string()
    .nullable()
    .describe(
      "the recipe's kind, such as transcode or hls; an excerpt is a transcode of some seconds. " +
        "Null: a file that belongs to another output",
    ),
  bytes: z.number(),
  sha256: z
    .string()
    .describe("hash of the file; with part_bytes, hash of the parts' concatenated hex hashes"),
  part_bytes: z.number().nullable().describe("size of every part but the last"),
  content_type: z.string(),
  language: z.string().nullable().describe("language of the captions, such as en"),
});

export const Edits = z.strictObject({
  start_s: z.number().optional().describe("the result begins with the frame at this time"),
  end_s: z.number().optional().describe("the result ends at this time of the original"),
  loudness_lufs: z.number().optional().describe("-40 to -10, by EBU R 128"),
  watermark: z
    .strictObject({
      image: z
        .string()
        .regex(/^[0-9a-f]{64}$/)
        .describe("the id that POST /api/watermarks has returned"),
      position: z.enum(POSITIONS).optional(),
      size_percent: z
        .number()
        .int()
        .optional()
        .describe("percentage of the frame's width and height"),
    })
    .optional(),
});

export const NewWatermark = z.object({ png: z.base64().describe("at most 1 MB, in Base64") });
export const Watermark = z.object({
  image: z.string().describe("the image's id for edits, valid for 90 days"),
});

export const JobState = z.enum([
  "uploaded",
  "queued",
  "processing",
  "closing",
  "done",
  "failed",
  "cancelled",
]);

export const Job = z.object({
  job: z.string().describe("20 hex digits"),
  owner: z.string(),
  state: JobState,
  file: z.string().describe("name of the uploaded file, or title of the broadcast"),
  bytes: z.number().nullable().describe("size of the upload; null for a broadcast"),
  recipe: z.string(),
  edits: Edits.describe("the edits of this job, without those of its recipe"),
  submitted_unix_ms: unixMs,
  closed_unix_ms: unixMs.nullable(),
  duration_s: z.number().nullable().describe("duration of the video"),
  cpu_s: z.number().nullable().describe("CPU time on the workers so far, with failed attempts"),
  chunks: z
    .string()
    .nullable()
    .describe(
      "while the job is processing, one digit for each chunk: 1 is finished. " +
        "Null if the video is transcoded unchunked",
    ),
  progress: z
    .number()
    .nullable()
    .describe("progress from 0 to 1 of an unchunked transcode, or of captions"),
  playable_s: z
    .number()
    .nullable()
    .describe("this many seconds can be played from /api/jobs/JOB/preview/preview.m3u8"),
  live: z
    .object({
      is_playable: z.boolean().describe("it can be played from /api/jobs/JOB/live/live.m3u8"),
      has_ended: z.boolean().describe("its recording is being made"),
      notes: z.array(z.string()).describe("sentences for the user"),
      rows: z
        .object({
          names: z.array(z.string()).describe("each can be read from /api/jobs/JOB/rows/NAME"),
          lag_s: z.number().describe("how much of the video has no rows yet"),
        })
        .optional(),
    })
    .nullable()
    .describe("set for the broadcast of a live stream until it is over"),
  is_audio_only: z.boolean().describe("its result has audio but no video"),
  is_broadcast: z.boolean().describe("it comes from a live stream, and has no original"),
  stream: z.string().nullable().describe("the id of the stream of a broadcast or an export"),
  archive: z
    .object({
      end_unix_ms: unixMs.describe("/api/streams/STREAM has its video up to this time"),
      rows: z.array(z.string()).describe("the names of its rows"),
    })
    .nullable()
    .describe("set once a broadcast has archived something"),
  failed_attempts: z
    .array(
      z.object({
        task: z.string(),
        attempt: z.number().describe("counts the runs of this task, from 1"),
        reason: z.string(),
      }),
    )
    .describe("the newest ones, oldest first. A job that is done can have some too"),
  cancel_requested: z.boolean(),
  reason_code: z
    .enum(["no_worker", "failing", "queued", "slow", "unplanned", "unclosed", "held", "bug"])
    .nullable()
    .describe("why the job makes no progress, as a code for scripts"),
  reason: z
    .string()
    .nullable()
    .describe(
      "a sentence for the user. processing: why the job makes no progress. " +
        "done, or with outputs: a warning about the result. failed, cancelled: why",
    ),
  warnings: z
    .array(z.object({ code: z.string(), message: z.string() }))
    .describe("what the outputs lack, and what vp had to guess. `reason` joins the messages"),
  outputs: z.array(Output).describe("a job that is processing has them while it makes captions"),
  share: z
    .object({ path: z.string(), expires_unix_ms: unixMs })
    .nullable()
    .describe("the link with which anybody can watch the video"),
  contact_sheet: z
    .object({ name: z.string(), columns: z.number(), rows: z.number() })
    .nullable()
    .describe("an image with evenly spaced frames, with 4 pixels around each"),
});

/** What anybody with the link can see. */
export const SharedVideo = z.object({
  file: z.string(),
  duration_s: z.number().nullable(),
  outputs: z.array(Output),
  contact_sheet: Job.shape.contact_sheet,
  reason: z.string().nullable().describe("a warning about the result"),
  live: Job.shape.live,
  is_final: z.boolean().describe("false: a recording or captions are still to come"),
  expires_unix_ms: unixMs,
});

export const Recipe = z.object({
  name: z.string(),
  summary: z.string(),
  can_run_live: z.boolean().describe("a stream can name it"),
});

export const Row = z.looseObject({ time_s: z.number() });

export const RowsPage = z.object({
  rows: z.array(Row).describe("in time order. One with `vp_gap` stands for rows that are missing"),
  next: z.string().describe("`?after=NEXT` gives the rows that follow, each exactly once"),
  is_complete: z.boolean().describe("false: more rows exist, or will exist"),
});

export const Me = z.object({
  user: z.string(),
  used_bytes: z.number().describe("bytes of the user's originals, results, archives and uploads"),
  unfinished_uploads: z.number().int(),
  has_password: z.boolean().describe("false: the user signs in only through the OpenID provider"),
  quota_bytes: z.number().nullable().describe("null: no limit"),
  keep_days: z
    .number()
    .nullable()
    .describe("a video is deleted this many days after its job ended. Null: never"),
});

export const NewToken = z.object({
  name: z.string().trim().min(1).max(100).describe("what the token is for"),
  days: z.number().int().min(1).max(90).default(90).describe("how long it is valid"),
});

export const Token = z.object({
  id: z.string(),
  name: z.string(),
  created_unix_ms: unixMs,
  expires_unix_ms: unixMs,
});

export const TokenWithSecret = Token.extend({
  token: z.string().describe("shown only now. Send it as `Authorization: Bearer TOKEN`"),
});

export const NewStream = z.object({
  ...schemas.StreamOptions.shape,
  name: z
    .string()
    .trim()
    .min(1)
    .max(MAX_STREAM_NAME_CHARACTERS)
    .regex(/^\P{Cc}*$/u, "expected one line")
    // Rust cannot read half a surrogate pair, and would take the record for damaged.
    .overwrite((name) => name.toWellFormed())
    .describe("its recordings get this name"),
});

export const Stream = z.object({
  id: z.string(),
  ...schemas.StreamOptions.shape,
  created_unix_ms: unixMs,
  notice: schemas.Notice.nullable().describe("the last thing that happened to a publisher"),
});

export const StreamList = z.object({
  is_on: z.boolean().describe("false: this cluster takes no live streams"),
  streams: z.array(Stream),
});

export const StreamWithKey = z.object({
  id: z.string(),
  name: z.string(),
  keep_s: Stream.shape.keep_s,
  keep_rows_s: Stream.shape.keep_rows_s,
  rtmp: z.string().describe("the RTMP or RTMPS URL with the secret key, which is shown only now"),
  srt: z.string().describe("the SRT URL with the secret passphrase, which is shown only now"),
});

export const NewExport = z.object({
  from_unix_ms: unixMs.min(0).max(LAST_UNIX_MS),
  to_unix_ms: unixMs.min(0).max(LAST_UNIX_MS),
});

export const JobPage = z.object({
  now_unix_ms: unixMs.describe("the service's clock"),
  jobs: z.array(Job),
  next: z.string().nullable().describe("`?after=NEXT` gives older jobs. Null: there are none"),
});

export const NewUpload = z.object({
  name: z.string().min(1).max(1000).describe("name of the file"),
  bytes: z.number().int().min(0),
  type: z.string().max(200).default("").describe("content type, as the browser knows it"),
  recipe: z.string().max(64),
  edits: Edits.default({}),
});

export const Upload = z.object({
  upload: z.string().describe("names this upload in further calls"),
  part_bytes: z.number().describe("size of every part but the last"),
});

export const UploadedParts = z.object({
  parts: z.array(z.object({ number: z.number(), bytes: z.number() })),
});

export const PartRequest = z.object({
  number: z.number().int().min(1).max(10_000),
  crc32: z
    .string()
    .regex(/^[A-Za-z0-9+/]{6}==$/)
    .describe("CRC-32 of the part, four bytes in Base64"),
});

export const PartUrl = z.object({
  url: z
    .string()
    .describe("send the part here with PUT, and its CRC-32 in the header x-amz-checksum-crc32"),
});

export const JobReference = z.object({ job: z.string() });

export const Instance = z.object({
  instance: z.string().describe("id in EC2"),
  name: z.string().describe("the beginning of the id"),
  state: z.enum(["running", "draining", "leaving", "failed"]),
  is_leader: z.boolean().describe("the leader of the coordinators runs here"),
  slots: z
    .array(
      z.object({
        name: z.string(),
        service: z.string().describe("the name without its number, or `kubernetes` for its parts"),
        is_kubernetes: z.boolean().describe("it is a part of Kubernetes"),
        healthy: z.boolean(),
      }),
    )
    .describe("what runs here"),
});

export const Change = z.object({
  unix_ms: unixMs,
  subject: z.string().describe("a slot, an instance, a group or a coordinator"),
  text: z.string().describe("the rest of the sentence"),
});

const Workers = z.object({
  ready: z.number().int(),
  unhealthy: z.number().int().describe("they have booted, but do not serve"),
  booting: z.number().int().describe("requested or started, and not ready yet"),
  leaving: z.number().int().describe("they finish their tasks first"),
  min: z.number().int(),
  max: z.number().int(),
});

const Alarm = z.object({
  code: z.string().describe("`vpctl alarms runbook CODE` says what to do"),
  subject: z.string(),
  text: z.string(),
});

/** What every user may know about the cluster. */
export const Health = z.object({
  written_unix_ms: unixMs.describe("when the coordinators wrote this"),
  jobs_blocked: z.string().nullable().describe("why no job makes progress; null: jobs can"),
  is_current: z.boolean().describe("false: the coordinators have not written for a while"),
  health: z.enum(["healthy", "degraded", "no_tolerance", "quorum_lost"]),
});

/** What administrators see. */
export const Cluster = Health.extend({
  alarms: z.array(Alarm).describe("causes come before their effects"),
  reasons: z.array(z.string()).describe("why it is not healthy, the most serious first"),
  tolerates: z.number().int().describe("instances that can fail at the same time without downtime"),
  instances: z.number().int().describe("instances that run"),
  workers: Workers.nullable().describe("null: vp does not manage their number"),
  zones: z.array(
    z.object({
      name: z.string(),
      instances: z.array(Instance),
      more: z.number().int().describe("instances that are not listed"),
    }),
  ),
  changes: z.array(Change).describe("newest first"),
});

export const ClusterHistory = schemas.History.describe(
  "By each minute's Unix time in milliseconds: the peak of waiting work and of ready workers, " +
    "which is null if unknown, and the failures of nodes, processes and jobs.",
);

export const ErrorBody = z.object({
  code: z.string(),
  error: z.string().describe("a sentence for a person"),
});

export type Edits = z.infer<typeof Edits>;
export type Watermark = z.infer<typeof Watermark>;
export type NewUpload = z.infer<typeof NewUpload>;
export type Me = z.infer<typeof Me>;
export type Token = z.infer<typeof Token>;
export type TokenWithSecret = z.infer<typeof TokenWithSecret>;
export type Stream = z.infer<typeof Stream>;
export type StreamList = z.infer<typeof StreamList>;
export type StreamWithKey = z.infer<typeof StreamWithKey>;
export type Output = z.infer<typeof Output>;
export type JobState = z.infer<typeof JobState>;
export type Job = z.infer<typeof Job>;
export type SharedVideo = z.infer<typeof SharedVideo>;
export type Row = z.infer<typeof Row>;
export type RowsPage = z.infer<typeof RowsPage>;
export type Recipe = z.infer<typeof Recipe>;
export type JobPage = z.infer<typeof JobPage>;
export type Upload = z.infer<typeof Upload>;
export type UploadedParts = z.infer<typeof UploadedParts>;
export type PartUrl = z.infer<typeof PartUrl>;
export type JobReference = z.infer<typeof JobReference>;
export type Instance = z.infer<typeof Instance>;
export type Change = z.infer<typeof Change>;
export type Workers = z.infer<typeof Workers>;
export type Cluster = z.infer<typeof Cluster>;
export type Alarm = z.infer<typeof Alarm>;
export type Health = z.infer<typeof Health>;
export type ClusterHistory = z.infer<typeof ClusterHistory>;
export type ErrorBody = z.infer<typeof ErrorBody>;
