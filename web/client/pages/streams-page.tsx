// The page that lists the live streams, and creates one.

import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import type { Stream, StreamList, StreamWithKey } from "../../service/model/schema.ts";
import { me } from "../account/account.tsx";
import { callApi } from "../api/api.ts";
import { serverNow } from "../api/events.ts";
import { useResource } from "../api/resource.ts";
import { focusOnMount } from "../ui/focus.ts";
import { formatCount, formatDuration, formatTime } from "../ui/format.ts";
import { describeError, runAction } from "../ui/notices.ts";
import { Heading, navigate } from "../ui/router.tsx";
import { recipes } from "../uploads/drop-zone.tsx";

const DAY_S = 24 * 3600;
const RETENTION_DAYS = [1, 7, 30, 90];
/** A typical camera sends 4 Mbit/s. */
const CAMERA_BYTES_PER_DAY = (4e6 / 8) * DAY_S;
/** Streams with a retention may fill this much of the quota. */
const QUOTA_SHARE = 0.9;

export type Settings = Partial<Pick<Stream, "recipe" | "keep_s">>;

/** Whether the cluster takes live streams, or the user still has some. */
export const hasStreams = signal(false);
/** The stream whose key was just made. */
export const revealedStream = signal<StreamWithKey | undefined>(undefined);

export async function checkForStreams(): Promise<void> {
  const { is_on, streams } = await callApi<StreamList>("GET", "/api/streams");
  hasStreams.value = is_on || streams.length > 0;
}

export function StreamsPage() {
  const canChange = ({ streams }: StreamList) => streams.length > 0;
  const { value: list, error } = useResource("/api/streams", canChange);
  const [isNaming, setNaming] = useState(false);

  return (
    <>
      <Heading title="Live streams" />
      <p class="none">
        {error !== undefined && describeError(error)}
        {list?.is_on && "A stream takes video from software such as OBS, or from a camera."}
        {list?.is_on === false && "Live streams are turned off. Ask your administrator."}
      </p>
      {isNaming && <NameForm onCancel={() => setNaming(false)} />}
      {list?.is_on && !isNaming && (
        <button type="button" class="primary" onClick={() => setNaming(true)}>
          New live stream
        </button>
      )}
      <ul class="list">
        {list?.streams.map((stream) => (
          <li key={stream.id}>
            <div>
              <a href={`/streams/${stream.id}`}>{stream.name}</a>
              <StreamNotice stream={stream} />
            </div>
          </li>
        ))}
      </ul>
    </>
  );
}

/** Says what last happened to a publisher. */
export function StreamNotice({ stream: { notice } }: { stream: Stream }) {
  if (!notice) return <p>Nobody has sent to it yet.</p>;
  return (
    <p class={notice.is_problem ? "warning" : ""}>
      {notice.text} <small>{formatTime(notice.unix_ms, serverNow())}</small>
    </p>
  );
}

export function formatRetention(keepS: number): string {
  return keepS % DAY_S ? formatDuration(keepS) : formatCount(keepS / DAY_S, "day");
}

function NameForm({ onCancel }: { onCancel: () => void }) {
  const [settings, setSettings] = useState<Settings>({});
  const create = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const { recipe, keep_s } = settings;
    const body = {
      name: form.get("name"),
      recipe: recipe ?? undefined,
      keep_s: keep_s ?? undefined,
    };

    void runAction(async () => {
      revealedStream.value = await callApi<StreamWithKey>("POST", "/api/streams", body);
      navigate(`/streams/${revealedStream.value.id}`);
    });
  };

  return (
    <form onSubmit={create} class="create-form">
      <input
        ref={focusOnMount}
        name="name"
        required
        maxLength={100}
        placeholder="Name"
        aria-label="Name of the stream"
        autocomplete="off"
      />
      <SettingsFields settings={settings} onChange={setSettings} />
      <button class="primary">Create</button>
      <button type="button" onClick={onCancel}>
        Cancel
      </button>
      {settings.keep_s && <QuotaNote />}
    </form>
  );
}

export function QuotaNote() {
  const quotaBytes = me.value?.quota_bytes;
  if (!quotaBytes) return null;
  const days = ((QUOTA_SHARE * quotaBytes) / CAMERA_BYTES_PER_DAY).toFixed(1);
  return (
    <p class="note">
      Your quota holds {days} days of video at 4&nbsp;Mbit/s. Then the oldest video is deleted.
    </p>
  );
}

interface FieldsProps {
  settings: Settings;
  onChange: (settings: Settings) => void;
}

export function SettingsFields({ settings, onChange }: FieldsProps) {
  const { recipe, keep_s } = settings;
  const retentionsS = new Set(RETENTION_DAYS.map((days) => days * DAY_S));
  if (keep_s) retentionsS.add(keep_s);

  const listOptions = (canRunLive: boolean) =>
    recipes.value
      .filter((recipe) => recipe.can_run_live === canRunLive)
      .map(({ name, summary }) => (
        <option key={name} value={name}>
          {summary}
        </option>
      ));

  return (
    <>
      <select
        aria-label="Recipe of the stream"
        value={recipe ?? ""}
        onChange={({ currentTarget }) => onChange({ keep_s, recipe: currentTarget.value || null })}
      >
        <option value="">Only the video</option>
        {listOptions(true)}
        {/* These can be chosen, so that the service tells the user what is wrong with them. */}
        <optgroup label="Cannot run live">{listOptions(false)}</optgroup>
      </select>
      <select
        aria-label="Retention of the stream"
        value={keep_s ?? ""}
        onChange={({ currentTarget }) =>
          onChange({ recipe, keep_s: Number(currentTarget.value) || null })
        }
      >
        <option value="">Keep until deleted</option>
        {[...retentionsS].map((keepS) => (
          <option key={keepS} value={keepS}>
            Keep for {formatRetention(keepS)}
          </option>
        ))}
      </select>
    </>
  );
}
