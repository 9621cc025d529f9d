// Functions for a job and its results.

import type { Job, Output } from "../service/schema.ts";

/** The kinds that the page can show. Any other output is a plain file. */
type OutputKind =
  | "transcode"
  | "excerpt"
  | "hls"
  | "audio"
  | "poster"
  | "contact_sheet"
  | "thumbnails"
  | "captions";

export function isOver(job: Job): boolean {
  return job.state === "done" || job.state === "failed" || job.state === "cancelled";
}

/** The video is ready, and only its captions are missing. */
export function makesCaptions(job: Job): boolean {
  return job.state === "processing" && job.outputs.length > 0;
}

/** A finished video of the user, or one that somebody has shared. */
export interface Result extends Pick<Job, "file" | "duration_s" | "outputs" | "contact_sheet"> {
  /** Address of the directory with its files. */
  files: string;
}

export function resultOf(job: Job): Result {
  return { ...job, files: `/api/jobs/${job.job}/files/` };
}

export function addressOf(result: Result, output: { name: string }): string {
  return result.files + encodeURIComponent(output.name);
}

/** The first output of the first of these kinds that the result has. */
export function find({ outputs }: Result, ...kinds: OutputKind[]): Output | undefined {
  return kinds.flatMap((kind) => outputs.filter((output) => output.kind === kind))[0];
}

/** What a click on "Play" plays. */
export function playable(result: Result): Output | undefined {
  return find(result, "transcode", "hls", "audio", "excerpt");
}

/** What a click on "Download" saves. HLS and thumbnails are several files: `Files` lists them. */
export function main(result: Result): Output | undefined {
  return (
    find(result, "transcode", "audio", "excerpt") ??
    (find(result, "hls", "thumbnails") ? undefined : result.outputs[0])
  );
}
