// The page of one live stream: its key, its broadcast, its archive and its link.

import { useEffect, useState } from "preact/hooks";
import type { Stream, StreamWithKey } from "../../service/model/schema.ts";
import { callApi } from "../api/api.ts";
import { jobs, recentJobs } from "../api/events.ts";
import { useResource } from "../api/resource.ts";
import { JobCard } from "../jobs/job-card.tsx";
import { LinkSection } from "../jobs/share.tsx";
import { Archive } from "../player/archive.tsx";
import { ConfirmButton } from "../ui/confirm.tsx";
import { CopyList } from "../ui/copy-list.tsx";
import { describeError, runAction } from "../ui/notices.ts";
import { Heading, Missing, replaceAddress } from "../ui/router.tsx";
import {
  formatRetention,
  QuotaNote,
  revealedStream,
  SettingsFields,
  StreamNotice,
} from "./streams-page.tsx";
import type { Settings } from "./streams-page.tsx";

export function StreamPage({ id }: { id: string }) {
  const path = `/api/streams/${id}`;
  const { value: stream, error, reload } = useResource<Stream>(path, () => true);
  useEffect(() => () => (revealedStream.value = undefined), [id]);
  if (error) return <Missing title="This stream cannot be shown" reason={describeError(error)} />;
  if (!stream) return null;

  const recent = recentJobs.value.filter((job) => job.stream === id);
  const archived = [...jobs.value.values()].find((job) => job.stream === id && job.archive);
  return (
    <>
      <article data-stream={id}>
        <Heading title={stream.name} />
        <StreamNotice stream={stream} />
        <p>
          {stream.recipe && `It uses the recipe ${stream.recipe}. `}
          {stream.keep_s && `Its video is deleted after ${formatRetention(stream.keep_s)}.`}
        </p>
        {revealedStream.value?.id === id && <IngestUrls stream={revealedStream.value} />}
        <Actions path={path} name={stream.name} />
        <SettingsForm path={path} stream={stream} onSaved={reload} />
        {stream.notice && (
          <Archive path={path} rowsNames={archived?.archive?.rows ?? []} canExport />
        )}
      </article>
      {recent.length > 0 && (
        <section aria-labelledby="recent">
          <h2 id="recent">{recent.some((job) => job.live) ? "On air" : "Recent videos"}</h2>
          {recent.map((job) => (
            <JobCard key={job.job} job={job} />
          ))}
        </section>
      )}
      <LinkSection subject={{ job: null, stream: id }} />
    </>
  );
}

function SettingsForm({
  path,
  stream,
  onSaved,
}: {
  path: string;
  stream: Stream;
  onSaved: () => void;
}) {
  const [settings, setSettings] = useState<Settings>(stream);
  // Only what differs is sent, so that a recipe that was removed since is no obstacle.
  const pickChange = <Field extends keyof Settings>(field: Field) =>
    (settings[field] ?? null) === (stream[field] ?? null) ? undefined : (settings[field] ?? null);
  const changes = { recipe: pickChange("recipe"), keep_s: pickChange("keep_s") };
  const save = () => runAction(() => callApi("PATCH", path, changes).then(onSaved));

  return (
    <details>
      <summary>Recipe and retention</summary>
      <div class="create-form">
        <SettingsFields settings={settings} onChange={setSettings} />
        {changes.keep_s && changes.keep_s < (stream.keep_s ?? Infinity) ? (
          <ConfirmButton
            label="Change"
            fullLabel={`Change: ${stream.name}`}
            confirmLabel="Delete older video"
            onConfirm={save}
          >
            All its video that is older than {formatRetention(changes.keep_s)} is deleted.
          </ConfirmButton>
        ) : (
          <button type="button" onClick={save} aria-label={`Change: ${stream.name}`}>
            Change
          </button>
        )}
        {settings.keep_s && <QuotaNote />}
      </div>
    </details>
  );
}

function Actions({ path, name }: { path: string; name: string }) {
  const replaceKey = async () => {
    revealedStream.value = await callApi<StreamWithKey>("POST", `${path}/key`);
  };
  const deleteStream = async () => {
    await callApi("DELETE", path);
    replaceAddress("/streams");
  };

  return (
    <div class="actions">
      <ConfirmButton
        label="Replace key"
        fullLabel={`Replace key: ${name}`}
        onConfirm={() => runAction(replaceKey)}
      >
        The key stops working, and a broadcast that runs ends. Recordings stay.
      </ConfirmButton>
      <ConfirmButton
        label="Delete"
        fullLabel={`Delete: ${name}`}
        confirmLabel="Delete stream"
        class="trailing"
        onConfirm={() => runAction(deleteStream)}
      >
        Its key and its link stop working, and a broadcast that runs ends. Recordings stay.
      </ConfirmButton>
    </div>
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
      <CopyList values={values} />
      <p>
        Send H.264 and AAC, with a keyframe every 2&nbsp;s.
        {!isEncrypted && " RTMP is not encrypted, so use SRT on a network that you do not trust."}
      </p>
    </div>
  );
}
