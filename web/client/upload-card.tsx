// The card of a file that is being uploaded.

import { size, span } from "./format.ts";
import { attempt } from "./notices.ts";
import { pause, remove, resume } from "./uploads.ts";
import type { UploadView } from "./uploads.ts";

export function UploadCard({ upload }: { upload: UploadView }) {
  const { id, name, bytes, arrived, state } = upload;
  const percent = Math.floor((100 * arrived) / bytes);
  const isFailed = state === "failed";
  return (
    <article class={isFailed ? "bad" : ""} tabIndex={-1}>
      <div class="top">
        <div>
          <h3>{name}</h3>
          <Progress upload={upload} percent={percent} />
        </div>
        <div class="acts">
          <Action upload={upload} />
          {state !== "finishing" && (
            <button
              type="button"
              onClick={() => remove(id)}
              aria-label={`${isFailed ? "Dismiss" : "Cancel"} ${name}`}
            >
              {isFailed ? "Dismiss" : "Cancel"}
            </button>
          )}
        </div>
      </div>
      {!isFailed && (
        <div
          class={`bar ${state === "sending" || state === "finishing" ? "" : "still"}`}
          role="progressbar"
          aria-label={`Upload of ${name}`}
          aria-valuemin={0}
          aria-valuemax={100}
          aria-valuenow={percent}
        >
          <i style={{ width: `${(100 * arrived) / bytes}%` }} />
        </div>
      )}
    </article>
  );
}

function Progress({ upload, percent }: { upload: UploadView; percent: number }) {
  const { bytes, arrived, speed, state, error } = upload;
  const sofar = arrived ? `${percent}% uploaded` : "Not started";
  switch (state) {
    case "sending": {
      const left = speed ? (bytes - arrived) / speed : undefined;
      return (
        <p>
          <b>{percent}% uploaded</b>, {size(arrived)} of {size(bytes)}
          {speed ? `, ${size(speed)}/s` : ""}
          {left ? `, ${span(left)} left` : ""}
        </p>
      );
    }
    case "finishing":
      return (
        <p>
          <b>Uploaded.</b> Waiting for the server
        </p>
      );
    case "queued":
      return <p>{size(bytes)}, waiting for the files before it</p>;
    case "offline":
      return (
        <p>
          <b>Waiting for the network.</b> {sofar}. The upload continues by itself.
        </p>
      );
    case "paused":
      return (
        <p>
          <b>Paused.</b> {sofar}, {size(bytes)} in all
        </p>
      );
    case "needs-permission":
      return (
        <p>
          <b>Interrupted.</b> {sofar}. Resume it, and allow the page to read the file again.
        </p>
      );
    case "needs-file":
      return (
        <p>
          <b>Interrupted.</b> {error ?? `${sofar}.`} Choose or drop the same file again, and the
          upload continues.
        </p>
      );
    case "other-tab":
      return <p>Another tab of this browser uploads this file.</p>;
    case "failed":
      return <p>{error}</p>;
  }
}

function Action({ upload: { id, name, state } }: { upload: UploadView }) {
  if (state === "sending" || state === "offline" || state === "queued") {
    return (
      <button type="button" onClick={() => pause(id)} aria-label={`Pause ${name}`}>
        Pause
      </button>
    );
  }
  if (state === "paused" || state === "needs-permission") {
    return (
      <button
        type="button"
        class="first"
        onClick={() => attempt(() => resume(id))}
        aria-label={`Resume ${name}`}
      >
        Resume
      </button>
    );
  }
  return null;
}
