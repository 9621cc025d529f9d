// Live streams: their ingest URLs and keys, and what last happened to their publishers. A running
// broadcast is shown on a job's card.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import type { Recipe, Stream, StreamList, StreamWithKey } from "../service/schema.ts";
import { callApi } from "./api.ts";
import { Archive } from "./archive.tsx";
import { jobs } from "./events.ts";
import { formatCount, formatDuration } from "./format.ts";
import { copyText, runAction } from "./notices.ts";

const POLL_INTERVAL_MS = 3000;
const DAY_S = 24 * 3600;
const RETENTION_DAYS = [1, 7, 30, 90];
const ACTION_LABELS = { replaceKey: "Replace key", delete: "Delete" };

const streamList = signal<StreamList>({ is_on: false, streams: [] });
/** The stream whose key was just made. */
const revealedStream = signal<StreamWithKey | undefined>(undefined);
const isNaming = signal(false);

export async function loadStreams(): Promise<void> {
  streamList.value = await callApi<StreamList>("GET", "/api/streams");
}

const requestKey = (path: string, body?: object) =>
  runAction(async () => {
    revealedStream.value = await callApi<StreamWithKey>("POST", path, body);
    isNaming.value = false;
    await loadStreams();
  });

export function NewStreamButton() {
  if (!streamList.value.is_on) return null;
  return (
    <button type="button" class="live" onClick={() => (isNaming.value = true)}>
      New live stream
    </button>
  );
}

export function Streams({ recipes }: { recipes: Recipe[] }) {
  const { streams } = streamList.value;
  useEffect(() => {
    if (!streams.length) return undefined;
    const reload = () => {
      if (!document.hidden) loadStreams().catch(() => undefined);
    };
    const timer = setInterval(reload, POLL_INTERVAL_MS);
    return () => clearInterval(timer);
  }, [streams.length]);

  if (!streams.length && !isNaming.value) return null;
  return (
    <section aria-labelledby="streams">
      <h2 id="streams">Live streams</h2>
      {isNaming.value && <NameForm recipes={recipes} />}
      {streams.map((stream) => (
        <StreamCard key={stream.id} stream={stream} />
      ))}
    </section>
  );
}

const focus = (element: HTMLElement | null) => element?.focus();

function NameForm({ recipes }: { recipes: Recipe[] }) {
  const create = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const recipe = form.get("recipe") || undefined;
    const keep_s = Number(form.get("keep_s")) || undefined;
    void requestKey("/api/streams", { name: form.get("name"), recipe, keep_s });
  };

  const listOptions = (canRunLive: boolean) =>
    recipes
      .filter((recipe) => recipe.can_run_live === canRunLive)
      .map(({ name, summary }) => (
        <option key={name} value={name}>
          {summary}
        </option>
      ));

  return (
    <form onSubmit={create} class="create-form">
      <input
        ref={focus}
        name="name"
        required
        maxLength={100}
        placeholder="Name"
        aria-label="Name of the stream"
        autocomplete="off"
      />
      <select name="recipe" aria-label="Recipe of the stream">
        <option value="">Only the video</option>
        {listOptions(true)}
        {/* These can be chosen, so that the service tells the user what is wrong with them. */}
        <optgroup label="Cannot run live">{listOptions(false)}</optgroup>
      </select>
      <select name="keep_s" aria-label="Retention of the stream">
        <option value="">Keep until deleted</option>
        {RETENTION_DAYS.map((days) => (
          <option key={days} value={days * DAY_S}>
            Keep for {formatCount(days, "day")}
          </option>
        ))}
      </select>
      <button class="primary">Create</button>
      <button type="button" onClick={() => (isNaming.value = false)}>
        Cancel
      </button>
    </form>
  );
}

function formatRetention(keepS: number): string {
  return keepS % DAY_S ? formatDuration(keepS) : formatCount(keepS / DAY_S, "day");
}

function StreamCard({ stream: { id, name, recipe, keep_s, notice } }: { stream: Stream }) {
  const [pendingAction, setPendingAction] = useState<keyof typeof ACTION_LABELS>();
  const confirm = async () => {
    setPendingAction(undefined);
    if (pendingAction === "replaceKey") return requestKey(`/api/streams/${id}/key`);
    return runAction(() => callApi("DELETE", `/api/streams/${id}`).then(loadStreams));
  };

  const archived = [...jobs.value.values()].find((job) => job.stream === id && job.archive);
  const time = notice && new Date(notice.unix_ms);
  return (
    <article data-stream={id}>
      <h3>
        {name} {recipe && <small>with the recipe {recipe}</small>}
      </h3>
      <p class={notice?.is_problem ? "warning" : ""}>
        {notice?.text ?? "Nobody has sent to it yet."}{" "}
        {time && (
          <small>{time.toLocaleString([], { dateStyle: "short", timeStyle: "short" })}</small>
        )}
      </p>
      {keep_s && <p>Its video is deleted after {formatRetention(keep_s)}.</p>}
      {revealedStream.value?.id === id && <IngestUrls stream={revealedStream.value} />}
      <div class="actions">
        {pendingAction ? (
          <span
            class="confirm"
            role="group"
            aria-label={`${ACTION_LABELS[pendingAction]}: ${name}?`}
          >
            The key stops working, and a broadcast that runs ends. Recordings stay.
            <button type="button" class="danger" onClick={confirm}>
              {ACTION_LABELS[pendingAction]}
            </button>
            <button type="button" ref={focus} onClick={() => setPendingAction(undefined)}>
              Keep
            </button>
          </span>
        ) : (
          (["replaceKey", "delete"] as const).map((action) => (
            <button
              key={action}
              type="button"
              class={action === "delete" ? "trailing" : ""}
              onClick={() => setPendingAction(action)}
              aria-label={`${ACTION_LABELS[action]}: ${name}`}
            >
              {ACTION_LABELS[action]}
            </button>
          ))
        )}
      </div>
      {notice && <Archive stream={id} rowsNames={archived?.archive?.rows ?? []} />}
    </article>
  );
}

function IngestUrls({ stream: { rtmp, srt } }: { stream: StreamWithKey }) {
  const slash = rtmp.lastIndexOf("/");
  const isEncrypted = rtmp.startsWith("rtmps:");
  const values = {
    "Server for OBS": rtmp.slice(0, slash),
    "Stream key for OBS": rtmp.slice(slash + 1),
    [isEncrypted ? "RTMPS" : "RTMP"]: rtmp,
    "SRT, with its passphrase": srt,
  };

  return (
    <div class="secret ingest-urls" role="status">
      <p>Copy what your streaming software needs now. The key is not shown again.</p>
      <dl>
        {Object.entries(values).map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>
              <code>{value}</code>
              <button
                type="button"
                class="small"
                onClick={() => runAction(() => copyText(value))}
                aria-label={`Copy ${name}`}
              >
                Copy
              </button>
            </dd>
          </div>
        ))}
      </dl>
      <p>
        Send H.264 and AAC, with a keyframe every 2&nbsp;s.
        {!isEncrypted && " RTMP is not encrypted, so use SRT on a network that you do not trust."}
      </p>
    </div>
  );
}
