// The card of a job: a video that has been uploaded.

import { useEffect, useState } from "preact/hooks";
import { deletedOn } from "./account.tsx";
import { call } from "./api.ts";
import { describeEdits } from "./edits.tsx";
import { addressOf, find, isOver, main, makesCaptions, playable, resultOf } from "./job.ts";
import type { Result } from "./job.ts";
import { cluster, drop, finished, now, secondsLeft } from "./events.ts";
import { attempt, copyText, tell } from "./notices.ts";
import { ClosePlayer, openPreview, Player, playing, shownOn } from "./player.tsx";
import { Pictures, Segments } from "./thumbnails.tsx";
import { Files } from "./output-list.tsx";
import { isOwn } from "./session.tsx";
import { ShareButton, ShareNote } from "./share.tsx";
import { count, size, span } from "./format.ts";
import { Warning } from "./warning.tsx";
import type { Job } from "../service/schema.ts";

const act = (job: Job, action: "cancel" | "retry") =>
  attempt(() => call("POST", `/api/jobs/${job.job}/${action}`));

/** A job waits for a worker while the cluster grows from zero, which is no fault. */
const waitsForWorker = (job: Job) => job.reason_code === "no_worker";

export function JobCard({ job }: { job: Job }) {
  // The player keeps its place among the children, so it is the same element when the job ends.
  return (
    <article class={job.state === "failed" ? "bad" : ""} tabIndex={-1} data-job={job.job}>
      {isOver(job) ? <Outcome job={job} /> : <OpenCard job={job} />}
      <Player job={job} />
      {(isOver(job) || job.outputs.length > 0) && <Results job={job} />}
      <FailedAttempts job={job} />
    </article>
  );
}

function OpenCard({ job }: { job: Job }) {
  const hasPlayer = shownOn(job) !== undefined;
  const cancel = makesCaptions(job) ? "Cancel captions" : "Cancel";
  return (
    <>
      <div class="top">
        <div>
          <h3>{job.file}</h3>
          <Status job={job} done={finished(job)} />
          <Edited job={job} />
        </div>
        <div class="acts">
          {hasPlayer && !job.outputs.length && <ClosePlayer job={job} />}
          {(job.playable_s || job.live?.is_playable) && !hasPlayer && (
            <button type="button" onClick={() => openPreview(job)} aria-label={`Watch ${job.file}`}>
              Watch
            </button>
          )}
          {/* To cancel a broadcast would discard its recording. */}
          {isOwn(job) && job.live && <ShareButton job={job} />}
          {isOwn(job) && !job.live && !job.cancel_requested && (
            <button
              type="button"
              onClick={() => act(job, "cancel")}
              aria-label={`${cancel} ${job.file}`}
            >
              {cancel}
            </button>
          )}
        </div>
      </div>
      {job.live && !job.live.has_ended ? <LiveNotes job={job} /> : <Progress job={job} />}
      {(job.state === "queued" || job.state === "processing") && <WhyItWaits job={job} />}
    </>
  );
}

function FailedAttempts({ job }: { job: Job }) {
  if (!job.failed_attempts.length) return null;
  return (
    <details>
      <summary>{job.state === "done" ? "Steps that were repeated" : "Failed attempts"}</summary>
      <ul>
        {describeFailedAttempts(job).map((line) => (
          <li key={line}>{line}</li>
        ))}
      </ul>
    </details>
  );
}

function describeFailedAttempts(job: Job): string[] {
  return job.failed_attempts.map((failure) => {
    const worker = failure.worker ?? "an unknown worker";
    return `Attempt ${failure.attempt} of ${failure.task} failed on ${worker}: ${failure.reason}`;
  });
}

function Edited({ job }: { job: Job }) {
  const text = describeEdits(job.edits);
  return text ? <p>Edited: {text}</p> : null;
}

function LiveNotes({ job }: { job: Job }) {
  return (
    <>
      <Warning title="Note:" text={job.live?.notes.join(" ") ?? null} />
      <ShareNote job={job} />
    </>
  );
}

function WhyItWaits({ job }: { job: Job }) {
  if (makesCaptions(job)) return <Warning title="Note:" text={job.reason} />;
  const blocker = cluster.value?.jobs_blocked;
  const reason = blocker ?? job.reason;
  if (!blocker && waitsForWorker(job)) return <p class="note">{reason}</p>;
  return <Warning title="No progress." text={reason} />;
}

function Progress({ job }: { job: Job }) {
  if (job.chunks) return <Segments job={job} segments={job.chunks} />;
  const isStalled = job.reason && !waitsForWorker(job);
  if (job.progress === null) return <div class={isStalled ? "bar" : "bar busy"} />;
  const percent = Math.floor(100 * job.progress);
  return (
    <div
      class="bar"
      role="progressbar"
      aria-label={`Processing of ${job.file}`}
      aria-valuemin={0}
      aria-valuemax={100}
      aria-valuenow={percent}
    >
      <i style={{ width: `${percent}%` }} />
    </div>
  );
}

function Status({ job, done }: { job: Job; done: number }) {
  useSeconds();
  const waited = (now() - job.submitted_unix_ms) / 1000;
  if (job.cancel_requested) return <p>Cancelling</p>;
  if (job.live) return <LiveStatus live={job.live} seconds={waited} />;
  if (makesCaptions(job))
    return (
      <p>
        <b>The video is ready.</b> Its captions are being made
      </p>
    );
  switch (job.state) {
    case "uploaded":
      return (
        <p>
          <b>Uploaded.</b>{" "}
          {waited > 60
            ? `Other videos are read first. Waiting time so far: ${span(waited)}`
            : "The video is being read"}
        </p>
      );
    case "queued":
      return (
        <p>
          <b>Ready to process.</b> Waiting for a free worker
        </p>
      );
    case "closing":
      return (
        <p>
          <b>Almost done.</b> The result is being published
        </p>
      );
    default: {
      if (!job.chunks)
        return (
          <p>
            {job.progress === null ? (
              <b>Processing</b>
            ) : (
              <b>{Math.floor(job.progress * 100)}% processed</b>
            )}
          </p>
        );
      const total = job.chunks.length;
      const left = secondsLeft(job);
      const estimate = left ? `, about ${span(left)} left` : "";
      return (
        <p>
          <b>
            {done} of {count(total, "segment")} done
          </b>
          {!job.reason && (done === total ? ", joining them" : estimate)}
        </p>
      );
    }
  }
}

function LiveStatus({ live, seconds }: { live: NonNullable<Job["live"]>; seconds: number }) {
  if (live.has_ended)
    return (
      <p>
        <b>The broadcast has ended.</b> Its recording is being made
      </p>
    );
  return (
    <p>
      <b class="on-air">Live.</b>{" "}
      {live.is_playable ? `It began ${span(seconds)} ago` : "The first seconds are being transcoded"}
    </p>
  );
}

/** Draws again every second, for texts that depend on the time. */
function useSeconds(): void {
  const [, draw] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => draw((old) => old + 1), 1000);
    return () => clearInterval(timer);
  }, []);
}

function Outcome({ job }: { job: Job }) {
  const result = resultOf(job);
  const deletion = deletedOn(job, now());
  const took = job.closed_unix_ms ? (job.closed_unix_ms - job.submitted_unix_ms) / 1000 : undefined;
  return (
    <>
      <h3>{job.file}</h3>
      {job.state === "done" && (
        <p>
          <b>Done.</b>{" "}
          {[
            job.duration_s && contents(result, job.duration_s),
            took && !job.is_broadcast && `processed in ${span(took)}`,
          ]
            .filter(Boolean)
            .join(", ")}
          {deletion && `. Will be deleted on ${deletion}`}
        </p>
      )}
      {job.state === "done" && <Warning title="Note:" text={job.reason} />}
      {job.state === "failed" && <p>{job.reason ?? "The video could not be processed."}</p>}
      {job.state === "cancelled" && <p>Cancelled</p>}
      <Edited job={job} />
    </>
  );
}

function Results({ job }: { job: Job }) {
  const result = resultOf(job);
  const media = playable(result);
  const saved = main(result);
  const poster = find(result, "poster");
  const watch = (seconds: number) => {
    if (!media) return;
    const picture = poster && addressOf(result, poster);
    playing.value = {
      job: job.job,
      source: addressOf(result, media),
      seconds,
      isAudio: media.kind === "audio",
      poster: picture,
    };
  };
  const hasPlayer = shownOn(job) !== undefined;
  return (
    <>
      <Pictures result={result} play={media && watch} hasPlayer={hasPlayer} />
      <div class="acts">
        {hasPlayer && <ClosePlayer job={job} />}
        {media && !hasPlayer && (
          <button
            type="button"
            class="first"
            onClick={() => watch(0)}
            aria-label={`Play ${job.file}`}
          >
            Play
          </button>
        )}
        {saved && (
          <a
            class="button"
            href={`${addressOf(result, saved)}?download`}
            aria-label={`Download ${job.file}, ${size(saved.bytes)}`}
          >
            Download ({size(saved.bytes)})
          </a>
        )}
        {isOwn(job) && job.outputs.length > 0 && <ShareButton job={job} />}
        {isOwn(job) && isOver(job) && job.state !== "done" && !job.is_broadcast && (
          <button
            type="button"
            onClick={() => act(job, "retry")}
            aria-label={`Try again: ${job.file}`}
          >
            Try again
          </button>
        )}
        {job.state === "failed" && (
          <button
            type="button"
            onClick={() => attempt(() => copyDetails(job))}
            aria-label={`Copy error details of ${job.file}`}
          >
            Copy error details
          </button>
        )}
        {isOwn(job) && isOver(job) && <Delete job={job} />}
      </div>
      <ShareNote job={job} />
      {job.outputs.length > 1 && <Files result={result} />}
    </>
  );
}

/** Asks before it deletes, because this cannot be undone. */
function Delete({ job }: { job: Job }) {
  const [isAsking, ask] = useState(false);
  if (!isAsking) {
    return (
      <button
        type="button"
        class="last"
        onClick={() => ask(true)}
        aria-label={`Delete ${job.file}`}
      >
        Delete
      </button>
    );
  }
  return (
    <span class="last ask" role="group" aria-label={`Delete ${job.file}?`}>
      Delete the original and all results?
      <button
        type="button"
        class="danger"
        onClick={() =>
          attempt(() => call("DELETE", `/api/jobs/${job.job}`).then(() => drop(job.job)))
        }
      >
        Delete for ever
      </button>
      <button type="button" ref={(button) => button?.focus()} onClick={() => ask(false)}>
        Keep
      </button>
    </span>
  );
}

async function copyDetails(job: Job): Promise<void> {
  const lines = [
    job.is_broadcast ? `broadcast: ${job.file}` : `file: ${job.file} (${job.bytes} bytes)`,
    `recipe: ${job.recipe}`,
    `job: ${job.job}`,
    `reason: ${job.reason}`,
    ...describeFailedAttempts(job),
  ];
  await copyText(lines.join("\n"));
  tell("The error details are in the clipboard.");
}

/** `42 min of 360p video`, depending on the recipe's outputs. */
function contents(result: Result, seconds: number): string {
  const media = playable(result);
  const height = /^\d+p\b/.exec(media?.name ?? "")?.[0];
  const what = {
    audio: "audio",
    excerpt: "video, shown in a short preview",
    transcode: height ? `${height} video` : "video",
    hls: "video in several sizes",
  };
  const hasPictures = find(result, "poster", "contact_sheet", "thumbnails");
  const content =
    what[media?.kind as keyof typeof what] ?? (hasPictures ? "video, shown in pictures" : "video");
  return `${span(seconds)} of ${content}`;
}
