// The card of a job: a video that has been uploaded.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { isFinished } from "../../service/model/job-state.ts";
import type { Job } from "../../service/model/schema.ts";
import { callApi } from "../api/api.ts";
import { cluster, countDoneChunks, estimateSecondsLeft, serverNow } from "../api/events.ts";
import { isOwn } from "../api/session.ts";
import { isCaptioning } from "../player/job.ts";
import { ClosePlayer, getPlayback, openPreview, Player } from "../player/player.tsx";
import { RowsWithoutPlayer } from "../player/rows.tsx";
import { formatCount, formatDuration } from "../ui/format.ts";
import { runAction } from "../ui/notices.ts";
import { ChunkBar, PercentBar } from "../ui/progress-bars.tsx";
import { getVideoPath, Heading, isOnOwnPage } from "../ui/router.tsx";
import { Warning } from "../ui/warning.tsx";
import {
  EditsNote,
  FailedAttempts,
  Outcome,
  Results,
  RetryButton,
  UnchunkedNote,
} from "./job-results.tsx";
import { ShareButton } from "./share.tsx";

/** A job waits for a worker while the cluster grows from zero, which is no fault. */
const waitsForWorker = (job: Job) => job.reason_code === "no_worker";

export function JobCard({ job, children }: { job: Job; children?: ComponentChildren }) {
  // The player keeps its place among the children, so it is the same element when the job ends.
  return (
    <article class={job.state === "failed" ? "bad" : ""} tabIndex={-1} data-job={job.job}>
      <div class="top">
        <div>
          <Title job={job} />
          {isFinished(job) ? <Outcome job={job} /> : <Status job={job} />}
          <EditsNote job={job} />
        </div>
        {!isFinished(job) && <OpenActions job={job} />}
      </div>
      {!isFinished(job) && <OpenDetails job={job} />}
      <Player job={job} />
      {(isFinished(job) || job.outputs.length > 0) && <Results job={job} />}
      <UnchunkedNote job={job} />
      <FailedAttempts job={job} />
      {children}
    </article>
  );
}

function Title({ job }: { job: Job }) {
  if (isOnOwnPage(job)) return <Heading title={job.file} />;
  return (
    <h3>
      <a href={getVideoPath(job.job)}>{job.file}</a>
    </h3>
  );
}

function OpenActions({ job }: { job: Job }) {
  const hasPlayer = getPlayback(job) !== undefined;
  const cancelLabel = isCaptioning(job) ? "Cancel captions" : "Cancel";
  return (
    <div class="actions">
      {hasPlayer && !job.outputs.length && <ClosePlayer job={job} />}
      {(job.playable_s || job.live?.is_playable) && !hasPlayer && (
        <button type="button" onClick={() => openPreview(job)} aria-label={`Watch ${job.file}`}>
          Watch
        </button>
      )}
      {/* A broadcast cannot be cancelled, because that would discard its recording. */}
      {isOwn(job) && job.live && !isOnOwnPage(job) && <ShareButton job={job} />}
      {isOwn(job) && job.reason_code === "held" && <RetryButton job={job} />}
      {isOwn(job) && !job.live && !job.cancel_requested && (
        <button
          type="button"
          onClick={() => runAction(() => callApi("POST", `/api/jobs/${job.job}/cancel`))}
          aria-label={`${cancelLabel} ${job.file}`}
        >
          {cancelLabel}
        </button>
      )}
    </div>
  );
}

function OpenDetails({ job }: { job: Job }) {
  const hasPlayer = getPlayback(job) !== undefined;
  return (
    <>
      {job.live && !job.live.has_ended ? (
        <Warning title="Note:" text={job.live.notes.join(" ")} />
      ) : (
        <Progress job={job} />
      )}
      {(job.state === "queued" || job.state === "processing") && <WaitReason job={job} />}
      {!hasPlayer && !job.outputs.length && <RowsWithoutPlayer job={job} />}
    </>
  );
}

function WaitReason({ job }: { job: Job }) {
  if (isCaptioning(job)) return <Warning title="Note:" text={job.reason} />;
  const blocker = cluster.value?.jobs_blocked;
  const reason = blocker ?? job.reason;
  if (!blocker && waitsForWorker(job)) return <p class="note">{reason}</p>;
  return <Warning title="No progress." text={reason} />;
}

function Progress({ job }: { job: Job }) {
  if (job.chunks) return <ChunkBar job={job} chunks={job.chunks} />;
  const isStalled = job.reason && !waitsForWorker(job);
  if (job.progress === null) return <div class={isStalled ? "bar" : "bar busy"} />;
  return <PercentBar label={`Processing of ${job.file}`} percent={100 * job.progress} />;
}

function Status({ job }: { job: Job }) {
  useRenderEverySecond();
  const elapsedS = (serverNow() - job.submitted_unix_ms) / 1000;
  if (job.cancel_requested) return <p>Cancelling</p>;
  if (job.live) return <LiveStatus job={job} seconds={elapsedS} />;
  if (isCaptioning(job)) {
    return (
      <p>
        <b>The video is ready.</b> Its captions are being made
      </p>
    );
  }

  switch (job.state) {
    case "uploaded":
      return (
        <p>
          <b>Uploaded.</b>{" "}
          {elapsedS > 60
            ? `Other videos are read first. Waiting time so far: ${formatDuration(elapsedS)}`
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
    default:
      return <TranscodeStatus job={job} />;
  }
}

function TranscodeStatus({ job }: { job: Job }) {
  if (!job.chunks) {
    const text =
      job.progress === null ? "Processing" : `${Math.floor(job.progress * 100)}% processed`;
    return (
      <p>
        <b>{text}</b>
      </p>
    );
  }

  const done = countDoneChunks(job);
  const total = job.chunks.length;
  const secondsLeft = estimateSecondsLeft(job);
  const estimate = secondsLeft ? `, about ${formatDuration(secondsLeft)} left` : "";

  return (
    <p>
      <b>
        {done} of {formatCount(total, "chunk")} done
      </b>
      {!job.reason && (done === total ? ", joining them" : estimate)}
    </p>
  );
}

function LiveStatus({ job, seconds }: { job: Job; seconds: number }) {
  if (job.live?.has_ended) {
    return (
      <p>
        <b>The broadcast has ended.</b> Its recording is being made
      </p>
    );
  }

  return (
    <p>
      <b class="on-air">Live.</b>{" "}
      {job.live?.is_playable || job.archive
        ? `It began ${formatDuration(seconds)} ago`
        : "The first seconds are arriving"}
    </p>
  );
}

/** Keeps texts current that depend on the time. */
function useRenderEverySecond(): void {
  const [, setTicks] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTicks((ticks) => ticks + 1), 1000);
    return () => clearInterval(timer);
  }, []);
}
