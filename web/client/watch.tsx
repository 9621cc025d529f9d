// The view behind a share link, which shows one video to everybody who has the link.

import { useEffect, useRef, useState } from "preact/hooks";
import type { SharedVideo } from "../service/schema.ts";
import { ApiError, callApi } from "./api.ts";
import { CaptionsTrack } from "./captions.tsx";
import { formatBytes, formatDate, formatDuration } from "./format.ts";
import { findMainOutput, findOutput, findPlayableOutput, getOutputUrl } from "./job.ts";
import type { Result } from "./job.ts";
import { loadMedia } from "./media.ts";
import type { Tracks } from "./media.ts";
import { RowsButtons } from "./output-list.tsx";
import { Thumbnails } from "./thumbnails.tsx";
import { TrackMenus } from "./tracks.tsx";
import { Warning } from "./warning.tsx";

const POLL_INTERVAL_MS = 3000;

export function Watch({ path }: { path: string }) {
  const [video, setVideo] = useState<SharedVideo>();
  const [problem, setProblem] = useState<string>();
  const isOpen = video?.is_final === false;
  useEffect(() => {
    const loadVideo = () =>
      callApi<SharedVideo>("GET", path).then(setVideo, (error: unknown) => {
        const isPermanent = error instanceof ApiError && !error.isTemporary;
        if (isOpen && !isPermanent) return;
        setProblem(
          error instanceof ApiError
            ? error.message
            : "The server cannot be reached. Check the network, then load the page again.",
        );
      });

    if (!video) void loadVideo();
    // Polling notices when a broadcast becomes its recording, or a video gets its captions.
    const timer = isOpen ? setInterval(loadVideo, POLL_INTERVAL_MS) : undefined;
    return () => clearInterval(timer);
  }, [path, isOpen]);

  useEffect(() => {
    if (video) document.title = `${video.file} – vp`;
  }, [video]);

  if (problem) {
    return (
      <main class="watch">
        <h1>This video cannot be shown</h1>
        <p>{problem}</p>
      </main>
    );
  }
  if (!video) return <main class="watch" />;

  const result = { ...video, files: `${path}/files/` };
  const download = findMainOutput(result);
  return (
    <main class="watch">
      {video.live ? (
        <LiveMedia name={video.file} path={video.live.is_playable ? path : undefined} />
      ) : (
        <Media result={result} />
      )}
      <h1>{video.file}</h1>
      <p>
        {video.live && (video.live.has_ended ? "The broadcast has ended. " : "Live. ")}
        {video.duration_s ? `${formatDuration(video.duration_s)}. ` : ""}Shared until{" "}
        {formatDate(video.expires_unix_ms)}.
      </p>
      <Warning title="Note:" text={video.reason} />
      <div class="actions">
        {download && (
          <a class="button" href={`${getOutputUrl(result, download)}?download`}>
            Download ({formatBytes(download.bytes)})
          </a>
        )}
        <RowsButtons result={result} />
      </div>
    </main>
  );
}

function LiveMedia({ name, path }: { name: string; path: string | undefined }) {
  const player = useRef<HTMLVideoElement>(null);
  useEffect(() => {
    if (!player.current || !path) return undefined;
    return loadMedia(player.current, `${path}/live/live.m3u8`, { onTracks: () => undefined });
  }, [path]);
  // Without a click, browsers play only silently.
  return <video ref={player} controls autoplay muted playsinline aria-label={name} />;
}

function Media({ result }: { result: Result }) {
  const player = useRef<HTMLMediaElement>(null);
  const [tracks, onTracks] = useState<Tracks>();
  const media = findPlayableOutput(result);
  const poster = findOutput(result, "poster");
  const source = media && getOutputUrl(result, media);
  useEffect(
    () => (player.current && source ? loadMedia(player.current, source, { onTracks }) : undefined),
    [source],
  );

  const play = (seconds: number) => {
    if (!player.current) return;
    player.current.currentTime = seconds;
    player.current.play().catch(() => undefined);
  };

  const mediaProps = {
    ref: player as never,
    controls: true,
    preload: "metadata" as const,
    "aria-label": result.file,
  };

  return (
    <>
      {media?.kind === "audio" && <audio {...mediaProps} />}
      {media && media.kind !== "audio" && (
        <video {...mediaProps} playsinline poster={poster && getOutputUrl(result, poster)}>
          <CaptionsTrack result={result} />
        </video>
      )}
      <TrackMenus tracks={tracks} />
      <Thumbnails result={result} play={media && play} hasPlayer={media !== undefined} />
    </>
  );
}
