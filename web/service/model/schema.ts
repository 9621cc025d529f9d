// The schemas of the API's requests and responses. The browser code imports only their types.
// Each export appears under its name in the OpenAPI document.

import { z } from "zod";
import { encodeMetadata } from "../storage/ids.ts";
import { schemas } from "../storage/record-store.ts";
import {
  DEFAULT_RECIPE,
  LAST_UNIX_MS,
  MAX_METADATA_BYTES,
  MAX_STREAM_NAME_CHARACTERS,
  MIN_PASSWORD_CHARACTERS,
} from "../storage/records.ts";
import { POSITIONS } from "./watermark-positions.ts";

export * from "./cluster-schema.ts";

const unixMs = z.number().int().describe("Unix time in milliseconds");

export const Empty = z.strictObject({});

export const Metadata = z
  .record(z.string(), z.string())
  .refine(
    (metadata) => Object.keys(metadata).every((key) => /^[\w.-]+$/.test(key)),
    "a key has only letters, digits, _, . and -",
  )
  .refine(
    (metadata) => Object.values(metadata).every((value) => value.isWellFormed()),
    "expected valid Unicode",
  )
  .refine(
    (metadata) => encodeMetadata(metadata).length <= MAX_METADATA_BYTES,
    `expected at most ${MAX_METADATA_BYTES} bytes as JSON in ASCII`,
  )
  .describe(`your own labels, such as an id: at most ${MAX_METADATA_BYTES} bytes as JSON`);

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
  poster_s: z.number().optional().describe("the poster shows this time of the original"),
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

export const NewWatermark = z.strictObject({ png: z.base64().describe("at most 1 MB, in Base64") });
export const Watermark = z.object({
  image: z.string().describe("the image's id for edits, valid for 90 days"),
});

export const SubtitleFile = z.strictObject({
  name: z.string().max(255).describe("such as talk.de.srt, which tells its format and language"),
  language: z
    .string()
    .regex(/^[A-Za-z][\w. -]{1,47}$/, "expected a language such as de, German or pt-BR.forced")
    .optional()
    .describe("such as de or pt-BR.forced. It counts instead of the language in `name`"),
  base64: z.base64().describe("the bytes of the file, in any text encoding"),
});
export const NewSubtitles = z.strictObject({
  files: z.array(SubtitleFile).min(1).describe("at most 64 files with 8 MB together"),
});
export const StoredSubtitles = z.object({
  subtitles: z.string().describe("the files' id for an upload or an import, valid for 90 days"),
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

export const ReasonCode = z.enum([
  ...(["no_worker", "failing", "queued", "slow", "unplanned", "unclosed", "held", "bug"] as const),
  ...([
    "bad_input",
    "bad_recipe",
    "function_failed",
    "crashed",
    "exhausted",
    "unavailable",
  ] as const),
]);

export const JobWarning = z.object({ code: z.string(), message: z.string() });

export const FailedAttempt = z.object({
  task: z.string(),
  attempt: z.number().describe("counts the runs of this task, from 1"),
  reason: z.string(),
});

export const ContactSheet = z
  .object({ name: z.string(), columns: z.number(), rows: z.number() })
  .describe("an image with evenly spaced frames, with 4 pixels around each");

export const Job = z.object({
  job: z.string().describe("20 hex digits"),
  owner: z.string(),
  state: JobState,
  file: z.string().describe("name of the uploaded file, or title of the broadcast"),
  bytes: z.number().nullable().describe("size of the upload; null for a broadcast"),
  recipe: z.string(),
  edits: Edits.describe("the edits of this job, without those of its recipe"),
  metadata: z.record(z.string(), z.string()).describe("your own labels"),
  destination: z
    .string()
    .nullable()
    .describe("the S3 directory that gets its outputs, which vp then does not keep"),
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
  unchunked_reason: z
    .string()
    .nullable()
    .describe("why one task transcodes the entire video, such as: it is short"),
  is_audio_only: z.boolean().describe("its result has audio but no video"),
  is_broadcast: z.boolean().describe("it comes from a live stream, and has no upload"),
  stream: z.string().nullable().describe("the id of the stream of a broadcast or an export"),
  archive: z
    .object({
      end_unix_ms: unixMs.describe(
        "/api/streams/STREAM has its video, or else rows, up to this time",
      ),
      rows: z.array(z.string()).describe("the names of its rows"),
    })
    .nullable()
    .describe("set once a broadcast has archived something"),
  failed_attempts: z
    .array(FailedAttempt)
    .describe("the newest ones, oldest first. A job that is done can have some too"),
  cancel_requested: z.boolean(),
  reason_code: ReasonCode.nullable().describe("why the job has failed or makes no progress"),
  is_retryable: z
    .boolean()
    .nullable()
    .describe("whether a retry can help. Null unless the job has failed"),
  reason: z
    .string()
    .nullable()
    .describe(
      "a sentence for the user. processing: why the job makes no progress. " +
        "done, or with outputs: a warning about the result. failed, cancelled: why",
    ),
  warnings: z
    .array(JobWarning)
    .describe("what the outputs lack, and what vp had to guess. `reason` joins the messages"),
  outputs: z.array(Output).describe("a job that is processing has them while it makes captions"),
  share: z
    .object({ path: z.string(), expires_unix_ms: unixMs.nullable() })
    .nullable()
    .describe("set if the job has a link and can be played. GET share has its addresses"),
  contact_sheet: ContactSheet.nullable(),
});

export const NewLink = z.strictObject({
  days: z
    .number()
    .int()
    .min(1)
    .max(36_500)
    .nullable()
    .optional()
    .describe(
      "it expires after this time, or never if null. " +
        "By default an existing link keeps its expiry, and a new one has none",
    ),
});

export const NewStreamLink = NewLink.extend({
  includes_archive: z
    .boolean()
    .optional()
    .describe("viewers can also play the archive. A new link shows only the live video"),
});

export const Link = z.object({
  job: z.string().nullable(),
  stream: z.string().nullable(),
  name: z.string().describe("the name of the video or the stream"),
  expires_unix_ms: unixMs.nullable(),
  player_url: z.string().describe("a page that plays it, also in an iframe"),
  hls_url: z.string().nullable().describe("null until the job has such an output"),
  mp4_url: z.string().nullable(),
  poster_url: z.string().nullable(),
  archive_url: z
    .string()
    .nullable()
    .describe("HLS of the archive, if it is included. Replace {from} and {to} by Unix times in ms"),
});

export const LinkPage = z.object({
  links: z.array(Link),
  next: z.string().nullable().describe("`?after=NEXT` gives more links. Null: there are none"),
});

/** What anybody with the link can see. */
export const SharedVideo = z.object({
  file: z.string(),
  duration_s: z.number().nullable(),
  outputs: z.array(Output).describe("only video, audio, images and captions"),
  contact_sheet: ContactSheet.nullable(),
  live: z
    .object({
      job: z.string().describe("the broadcast. When this changes, load live/live.m3u8 again"),
      is_playable: z.boolean().describe("it can be played from live/live.m3u8"),
      has_ended: z.boolean(),
    })
    .nullable()
    .describe("set while a broadcast runs"),
  is_stream: z.boolean().describe("the link shows whichever broadcast of a stream runs"),
  includes_archive: z.boolean().describe("archive/FROM/TO/archive.m3u8 can be played"),
  is_final: z.boolean().describe("false: outputs or broadcasts may still come"),
  expires_unix_ms: unixMs.nullable(),
});

export const Revocation = z.object({
  are_links_kept: z.boolean().describe("false: its share links and stream keys have ended too"),
  message: z.string().describe("says so to a person"),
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

export const SignIn = z.union([
  z.strictObject({ user: z.string().max(100), password: z.string().max(1000) }),
  z.strictObject({ token: z.string().max(200).describe("a one-time token of `vpctl dev up`") }),
]);

export const Session = z.object({
  user: z.string().nullable(),
  provider: z.string().nullable().describe("the name of the OpenID provider, if there is one"),
});

export const NewPassword = z.strictObject({
  current: z.string().max(1000),
  password: z
    .string()
    .min(MIN_PASSWORD_CHARACTERS, `A password has at least ${MIN_PASSWORD_CHARACTERS} characters.`)
    .max(1000),
  keep_links: z.boolean().default(false).describe("your share links and stream keys stay valid"),
});

export const NewToken = z.strictObject({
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

export const NewStream = z.strictObject({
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

export const StreamChanges = NewStream.pick({
  recipe: true,
  keep_s: true,
  keep_rows_s: true,
}).describe("a field that is left out stays as it is, and null removes it");

export const Stream = z.object({
  id: z.string(),
  ...schemas.StreamOptions.shape,
  created_unix_ms: unixMs,
  share: Job.shape.share.describe("set if the stream has a link"),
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

export const NewExport = z.strictObject({
  from_unix_ms: unixMs.min(0).max(LAST_UNIX_MS),
  to_unix_ms: unixMs.min(0).max(LAST_UNIX_MS),
  recipe: z.string().max(64).optional().describe("without one, the video is copied into an MP4"),
});

export const JobPage = z.object({
  now_unix_ms: unixMs.describe("the service's clock"),
  jobs: z.array(Job),
  next: z.string().nullable().describe("`?after=NEXT` gives older jobs. Null: there are none"),
});

const JobSettings = z.strictObject({
  recipe: z.string().max(64).default(DEFAULT_RECIPE),
  edits: Edits.optional(),
  subtitles: z
    .string()
    .regex(/^[0-9a-f]{64}$/)
    .optional()
    .describe("the id that POST /api/subtitles has returned"),
  metadata: Metadata.optional(),
});

export const NewUpload = JobSettings.extend({
  name: z.string().min(1).max(1000).describe("name of the file"),
  bytes: z.number().int().min(0).describe("its exact size"),
  type: z.string().max(200).default("").describe("its content type"),
  multipart: z
    .boolean()
    .default(false)
    .describe("it is sent in parts, which can be resumed. A file above 5 GB must be"),
});

export const Retry = z.strictObject({
  recipe: z.string().max(64).optional().describe("by default, the job's version of its recipe"),
  edits: Edits.optional().describe("each replaces the same edit; start and end count as one"),
  clear_edits: z.boolean().optional().describe("drops the other edits of the job"),
});

export const NewImport = JobSettings.extend({
  source: z.string().max(1100).describe("s3://BUCKET/KEY, within `batch_sources`"),
  destination: z
    .string()
    .max(900)
    .optional()
    .describe("s3://BUCKET/PREFIX/, within `batch_destinations`. Without it, vp keeps the outputs"),
});

export const Upload = z.object({
  upload: z.string().describe("names this upload in further calls"),
  url: z
    .string()
    .nullable()
    .describe(
      "PUT the file here within an hour. Null if it is sent in parts, or has arrived already",
    ),
  part_bytes: z.number().describe("size of every part but the last"),
  job: z.string().nullable().describe("set if this repeats a request whose file has arrived"),
});

export const UploadedParts = z.object({
  parts: z.array(z.object({ number: z.number(), bytes: z.number() })),
  job: z.string().nullable().describe("set once the upload is complete"),
});

export const PartRequest = z.strictObject({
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

export const ErrorBody = z.object({
  code: z.string(),
  error: z.string().describe("a sentence for a person"),
  is_retryable: z.boolean().describe("the same request can succeed later"),
});

const createMessage = <Type extends string, Data extends z.ZodType>(
  types: [Type, ...Type[]],
  data: Data,
) => z.object({ type: z.enum(types), timestamp: z.iso.datetime(), data });

export const JobMessage = createMessage(
  ["job.done", "job.failed", "job.cancelled", "job.stalled"],
  Job.pick({
    job: true,
    owner: true,
    state: true,
    file: true,
    recipe: true,
    metadata: true,
    stream: true,
    destination: true,
    reason: true,
    reason_code: true,
    is_retryable: true,
    warnings: true,
    duration_s: true,
    cpu_s: true,
    submitted_unix_ms: true,
    closed_unix_ms: true,
    outputs: true,
  }),
);

export const StreamMessage = createMessage(
  ["stream.started", "stream.ended"],
  z.object({
    stream: z.string(),
    name: z.string(),
    owner: z.string(),
    job: z.string().describe("the job of this broadcast, which later has its recording"),
  }),
);

export type Edits = z.infer<typeof Edits>;
export type SubtitleFile = z.infer<typeof SubtitleFile>;
export type StoredSubtitles = z.infer<typeof StoredSubtitles>;
export type Watermark = z.infer<typeof Watermark>;
export type NewUpload = z.infer<typeof NewUpload>;
export type Me = z.infer<typeof Me>;
export type Token = z.infer<typeof Token>;
export type TokenWithSecret = z.infer<typeof TokenWithSecret>;
export type Stream = z.infer<typeof Stream>;
export type StreamChanges = z.infer<typeof StreamChanges>;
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
export type ErrorBody = z.infer<typeof ErrorBody>;
export type Metadata = z.infer<typeof Metadata>;
export type NewImport = z.infer<typeof NewImport>;
export type NewStreamLink = z.infer<typeof NewStreamLink>;
export type Link = z.infer<typeof Link>;
export type LinkPage = z.infer<typeof LinkPage>;
export type Revocation = z.infer<typeof Revocation>;
export type JobMessage = z.infer<typeof JobMessage>;
export type StreamMessage = z.infer<typeof StreamMessage>;
