// The page behind a link, which shows one video or stream to everybody who has the link. In a frame
// of another site, it shows only the player.

import { useEffect, useRef, useState } from "preact/hooks";
import type { SharedVideo } from "../../service/model/schema.ts";
import { useResource } from "../api/resource.ts";
import { Archive } from "../player/archive.tsx";
import { CaptionsTrack } from "../player/captions.tsx";
import { findMainOutput, findOutput, findPlayableOutput, getOutputUrl } from "../player/job.ts";
import type { Result } from "../player/job.ts";
import { loadMedia } from "../player/media.ts";
import type { Tracks } from "../player/media.ts";
import { Thumbnails } from "../player/thumbnails.tsx";
import { SubtitleTracks } from "../player/subtitles.tsx";
import { TrackMenus } from "../player/tracks.tsx";
import { formatBytes, formatDuration, formatTime } from "../ui/format.ts";
import { describeError } from "../ui/notices.ts";

export function Watch({ path, isEmbedded }: { path: string; isEmbedded: boolean }) {
  // Polling notices when a video is ready or gets its captions, and when a broadcast begins.
  const { value: video, error } = useResource<SharedVideo>(path, ({ is_final }) => !is_final);
  const title = error ? "This video cannot be shown" : video?.file;
  useEffect(() => {
    if (title) document.title = `${title} – vp`;
  }, [title]);

  return (
    <main class={isEmbedded ? "watch embedded" : "watch"}>
      {error !== undefined && <Placeholder text={describeError(error)} />}
      {video && <Screen video={video} path={path} isEmbedded={isEmbedded} />}
      {title && <h1 class={isEmbedded ? "visually-hidden" : ""}>{title}</h1>}
      {video && !isEmbedded && <Details video={video} path={path} />}
    </main>
  );
}

interface Props {
  video: SharedVideo;
  path: string;
}

const toResult = ({ video, path }: Props): Result => ({ ...video, files: `${path}/files/` });

function Screen({ video, path, isEmbedded }: Props & { isEmbedded: boolean }) {
  const result = toResult({ video, path });
  // A player is some seconds behind, so it may play on when its broadcast's job is closed.
  const [playing, setPlaying] = useState<string>();
  const broadcast = video.live?.is_playable ? video.live.job : video.is_stream && playing;
  if (broadcast) {
    const onPlaying = (isPlaying: boolean) => setPlaying(isPlaying ? broadcast : undefined);
    return <LiveMedia key={broadcast} name={video.file} path={path} onPlaying={onPlaying} />;
  }

  const hasImages = findOutput(result, "poster", "contact_sheet", "thumbnails");
  if (findPlayableOutput(result) || (hasImages && !isEmbedded)) {
    return <Media result={result} isEmbedded={isEmbedded} />;
  }
  return <Placeholder text={explainAbsence(video)} />;
}

function explainAbsence({ live, is_stream, is_final }: SharedVideo): string {
  if (live?.has_ended) return "The broadcast has ended.";
  if (live || is_stream) return "This stream is not live now. It plays here as soon as it is.";
  if (!is_final) return "This video is still being processed. It appears here when it is ready.";
  return "This video is not available.";
}

function Placeholder({ text }: { text: string }) {
  return (
    <p class="placeholder" role="status">
      {text}
    </p>
  );
}

function Details({ video, path }: Props) {
  const result = toResult({ video, path });
  const download = findMainOutput(result);
  const { live, duration_s, expires_unix_ms } = video;

  return (
    <>
      <p>
        {live?.is_playable && (live.has_ended ? "The broadcast has ended. " : "Live. ")}
        {duration_s ? `${formatDuration(duration_s)}. ` : ""}
        {expires_unix_ms && `Shared until ${formatTime(expires_unix_ms, Date.now())}.`}
      </p>
      {download && (
        <a class="button" href={`${getOutputUrl(result, download)}?download`}>
          Download ({formatBytes(download.bytes)})
        </a>
      )}
      {video.includes_archive && <Archive path={path} />}
    </>
  );
}

interface LiveProps {
  name: string;
  path: string;
  onPlaying: (isPlaying: boolean) => void;
}

function LiveMedia({ name, path, onPlaying }: LiveProps) {
  const player = useRef<HTMLVideoElement>(null);
  useEffect(
    () => loadMedia(player.current!, `${path}/live/live.m3u8`, { onTracks: () => undefined }),
    [path],
  );

  // Without a click, browsers play only silently.
  return (
    <video
      ref={player}
      controls
      autoplay
      muted
      playsinline
      aria-label={name}
      onPlaying={() => onPlaying(true)}
      onPause={() => onPlaying(false)}
    />
  );
}

function Media({ result, isEmbedded }: { result: Result; isEmbedded: boolean }) {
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
          <SubtitleTracks result={result} source={source} />
          <CaptionsTrack result={result} source={source} />
        </video>
      )}
      {!isEmbedded && <TrackMenus tracks={tracks} />}
      {!isEmbedded && (
        <Thumbnails result={result} play={media && play} hasPlayer={media !== undefined} />
      )}
    </>
  );
}
