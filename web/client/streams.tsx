// Live streams: their addresses and keys, and what last happened to their publishers. A broadcast has
// the card of a job.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { call } from "./api.ts";
import { attempt, copyText } from "./notices.ts";
import type { Stream, StreamList, StreamWithKey } from "../service/schema.ts";

const RELOAD_MS = 3000;

const list = signal<StreamList>({ is_on: false, streams: [] });
/** The stream whose key was just made. */
const made = signal<StreamWithKey | undefined>(undefined);
const isNaming = signal(false);

export async function loadStreams(): Promise<void> {
  list.value = await call<StreamList>("GET", "/api/streams");
}

const makeKey = (path: string, body?: object) =>
  attempt(async () => {
    made.value = await call<StreamWithKey>("POST", path, body);
    isNaming.value = false;
    await loadStreams();
  });

export function NewStreamButton() {
  if (!list.value.is_on) return null;
  return (
    <button type="button" class="live" onClick={() => (isNaming.value = true)}>
      New live stream
    </button>
  );
}

export function Streams() {
  const { streams } = list.value;
  useEffect(() => {
    if (!streams.length) return undefined;
    const reload = () => document.hidden || loadStreams().catch(() => undefined);
    const timer = setInterval(reload, RELOAD_MS);
    return () => clearInterval(timer);
  }, [streams.length]);
  if (!streams.length && !isNaming.value) return null;
  return (
    <section aria-labelledby="streams">
      <h2 id="streams">Live streams</h2>
      {isNaming.value && <NameForm />}
      {streams.map((stream) => (
        <StreamCard key={stream.id} stream={stream} />
      ))}
    </section>
  );
}

const focus = (element: HTMLElement | null) => element?.focus();

function NameForm() {
  const create = (event: SubmitEvent) => {
    event.preventDefault();
    const name = String(new FormData(event.currentTarget as HTMLFormElement).get("name"));
    void makeKey("/api/streams", { name });
  };
  return (
    <form onSubmit={create} class="make">
      <input
        ref={focus}
        name="name"
        required
        maxLength={100}
        placeholder="Name"
        aria-label="Name of the stream"
        autocomplete="off"
      />
      <button class="first">Create</button>
      <button type="button" onClick={() => (isNaming.value = false)}>
        Cancel
      </button>
    </form>
  );
}

function StreamCard({ stream: { id, name, notice } }: { stream: Stream }) {
  const [asked, ask] = useState<"Replace key" | "Delete">();
  const confirm = async () => {
    ask(undefined);
    if (asked === "Replace key") return makeKey(`/api/streams/${id}/key`);
    return attempt(() => call("DELETE", `/api/streams/${id}`).then(loadStreams));
  };
  const time = notice && new Date(notice.unix_ms);
  return (
    <article data-stream={id}>
      <h3>{name}</h3>
      <p class={notice?.is_problem ? "warning" : ""}>
        {notice?.text ?? "Nobody has sent to it yet."}{" "}
        {time && (
          <small>{time.toLocaleString([], { dateStyle: "short", timeStyle: "short" })}</small>
        )}
      </p>
      {made.value?.id === id && <Addresses stream={made.value} />}
      <div class="acts">
        {asked ? (
          <span class="ask" role="group" aria-label={`${asked}: ${name}?`}>
            The key stops working, and a broadcast that runs ends. Recordings stay.
            <button type="button" class="danger" onClick={confirm}>
              {asked}
            </button>
            <button type="button" ref={focus} onClick={() => ask(undefined)}>
              Keep
            </button>
          </span>
        ) : (
          (["Replace key", "Delete"] as const).map((action) => (
            <button
              key={action}
              type="button"
              class={action === "Delete" ? "last" : ""}
              onClick={() => ask(action)}
              aria-label={`${action}: ${name}`}
            >
              {action}
            </button>
          ))
        )}
      </div>
    </article>
  );
}

function Addresses({ stream: { rtmp, srt } }: { stream: StreamWithKey }) {
  const slash = rtmp.lastIndexOf("/");
  const values = {
    "Server for OBS": rtmp.slice(0, slash),
    "Stream key for OBS": rtmp.slice(slash + 1),
    RTMP: rtmp,
    SRT: srt,
  };
  return (
    <div class="made addresses" role="status">
      <p>Copy what your publisher needs now. The key is not shown again.</p>
      <dl>
        {Object.entries(values).map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>
              <code>{value}</code>
              <button
                type="button"
                class="small"
                onClick={() => attempt(() => copyText(value))}
                aria-label={`Copy ${name}`}
              >
                Copy
              </button>
            </dd>
          </div>
        ))}
      </dl>
      <p>Send H.264 and AAC, with a keyframe every 2&nbsp;s.</p>
    </div>
  );
}
