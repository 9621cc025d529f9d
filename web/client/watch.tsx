// The page behind a shared link: one video, for everybody who has the address.

import { useEffect, useRef, useState } from "preact/hooks";
import { call, Refused } from "./api.ts";
import { CaptionsTrack } from "./captions.tsx";
import { addressOf, find, main, playable } from "./job.ts";
import type { Result } from "./job.ts";
import { load } from "./media.ts";
import type { Tracks } from "./media.ts";
import { Pictures } from "./thumbnails.tsx";
import { date, size, span } from "./format.ts";
import { TrackMenus } from "./tracks.tsx";
import { Warning } from "./warning.tsx";
import type { SharedVideo } from "../service/schema.ts";

const RELOAD_MS = 3000;

export function Watch({ path }: { path: string }) {
  const [video, setVideo] = useState<SharedVideo>();
  const [problem, setProblem] = useState<string>();
  const isOpen = video?.is_final === false;
  useEffect(() => {
    const read = () =>
      call<SharedVideo>("GET", path).then(setVideo, (error: unknown) => {
        if (isOpen && !(error instanceof Refused && !error.isTemporary)) return;
        setProblem(
          error instanceof Refused
            ? error.message
            : "The server cannot be reached. Check the network, then load the page again.",
        );
      });
    if (!video) void read();
    // A broadcast becomes its recording, and a video gets its captions.
    const timer = isOpen ? setInterval(read, RELOAD_MS) : undefined;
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
  const saved = main(result);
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
        {video.duration_s ? `${span(video.duration_s)}. ` : ""}Shared until{" "}
        {date(video.expires_unix_ms)}.
      </p>
      <Warning title="Note:" text={video.reason} />
      {saved && (
        <a class="button" href={`${addressOf(result, saved)}?download`}>
          Download ({size(saved.bytes)})
        </a>
      )}
    </main>
  );
}

function LiveMedia({ name, path }: { name: string; path: string | undefined }) {
  const player = useRef<HTMLVideoElement>(null);
  useEffect(() => {
    if (!player.current || !path) return undefined;
    return load(player.current, `${path}/live/live.m3u8`, { onTracks: () => undefined });
  }, [path]);
  // Without a click, browsers play only silently.
  return <video ref={player} controls autoplay muted playsinline aria-label={name} />;
}

function Media({ result }: { result: Result }) {
  const player = useRef<HTMLMediaElement>(null);
  const [tracks, onTracks] = useState<Tracks>();
  const media = playable(result);
  const poster = find(result, "poster");
  const source = media && addressOf(result, media);
  useEffect(
    () => (player.current && source ? load(player.current, source, { onTracks }) : undefined),
    [source],
  );
  const play = (seconds: number) => {
    if (!player.current) return;
    player.current.currentTime = seconds;
    player.current.play().catch(() => undefined);
  };
  const common = {
    ref: player as never,
    controls: true,
    preload: "metadata" as const,
    "aria-label": result.file,
  };
  return (
    <>
      {media?.kind === "audio" && <audio {...common} />}
      {media && media.kind !== "audio" && (
        <video {...common} playsinline poster={poster && addressOf(result, poster)}>
          <CaptionsTrack result={result} />
        </video>
      )}
      <TrackMenus tracks={tracks} />
      <Pictures result={result} play={media && play} hasPlayer={media !== undefined} />
    </>
  );
}
