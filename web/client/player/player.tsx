// The browser's own player, inside the card. It opens by itself when the beginning of a video is
// transcoded, and continues with the result when the job is done.

import { signal } from "@preact/signals";
import type { Signal } from "@preact/signals";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Job } from "../../service/model/schema.ts";
import { formatPosition } from "../ui/format.ts";
import { isOnOwnPage, pathname } from "../ui/router.tsx";
import { CaptionsTrack } from "./captions.tsx";
import { findOutput, findPlayableOutput, getOutputUrl, toResult } from "./job.ts";
import { loadMedia } from "./media.ts";
import type { Tracks } from "./media.ts";
import { Rows } from "./rows.tsx";
import { SubtitleTracks } from "./subtitles.tsx";
import { TrackMenus } from "./tracks.tsx";

interface Playback {
  job: string;
  source: string;
  /** The position at which playback starts. It is undefined if the player has opened by itself. */
  seconds?: number;
  /** The player stays paused, although it has opened by itself. */
  waitsForClick?: boolean;
  isAudio?: boolean;
  poster?: string | undefined;
}

type JobIds = Signal<ReadonlySet<string>>;

/** The result that the user has chosen to play. */
const selectedPlayback = signal<Playback | undefined>(undefined);
/** Jobs whose preview has begun to play, until the video ends or its player goes away. */
const watchedJobs: JobIds = signal(new Set());
/** Jobs whose preview the user has closed. */
const dismissedJobs: JobIds = signal(new Set());

// A video must not begin again when the user comes back to its page.
pathname.subscribe(() => {
  selectedPlayback.value = undefined;
  watchedJobs.value = new Set();
});

function setMembership(jobs: JobIds, id: string, isMember: boolean): void {
  if (jobs.peek().has(id) !== isMember) jobs.value = jobs.peek().symmetricDifference(new Set([id]));
}

export function openPreview(job: Job): void {
  setMembership(dismissedJobs, job.job, false);
}

function getResultPlayback(job: Job): Playback | undefined {
  const result = toResult(job);
  const media = findPlayableOutput(result);
  const poster = findOutput(result, "poster");
  if (!media) return undefined;

  return {
    job: job.job,
    source: getOutputUrl(result, media),
    isAudio: media.kind === "audio",
    poster: poster && getOutputUrl(result, poster),
  };
}

export function playResult(job: Job, seconds: number): void {
  const playback = getResultPlayback(job);
  selectedPlayback.value = playback && { ...playback, seconds };
}

/** Returns what the player on a job's card plays, or undefined if the card has no player. */
export function getPlayback(job: Job): Playback | undefined {
  if (selectedPlayback.value?.job === job.job) return selectedPlayback.value;
  if (dismissedJobs.value.has(job.job) && !isOnOwnPage(job)) return undefined;
  if (job.live?.is_playable) return { job: job.job, source: `/api/jobs/${job.job}/live/live.m3u8` };
  if (job.playable_s) return { job: job.job, source: `/api/jobs/${job.job}/preview/preview.m3u8` };
  const result = toResult(job);
  const video = watchedJobs.value.has(job.job) && findOutput(result, "transcode", "hls", "excerpt");
  if (video) return { job: job.job, source: getOutputUrl(result, video) };

  const playback = isOnOwnPage(job) ? getResultPlayback(job) : undefined;
  return playback && { ...playback, waitsForClick: true };
}

/** Replaces the button that opened the player. On a video's own page, the player stays open. */
export function ClosePlayer({ job }: { job: Job }) {
  if (isOnOwnPage(job)) return null;
  const close = () => {
    if (selectedPlayback.value?.job === job.job) selectedPlayback.value = undefined;
    setMembership(dismissedJobs, job.job, true);
  };
  return (
    <button type="button" onClick={close} aria-label={`Close player of ${job.file}`}>
      Close player
    </button>
  );
}

export function Player({ job }: { job: Job }) {
  const playback = getPlayback(job);
  return playback ? <Media job={job} playback={playback} /> : null;
}

const findOtherPlayers = (own: HTMLMediaElement) =>
  [...document.querySelectorAll<HTMLMediaElement>(".player > [controls]")].filter(
    (element) => element !== own,
  );

/** `autoplay` says whether the element should play. Unlike `paused`, it outlasts a new source. */
function Media({ job, playback }: { job: Job; playback: Playback }) {
  const player = useRef<HTMLVideoElement>(null);
  const [tracks, onTracks] = useState<Tracks>();
  const [offsetS, onOffset] = useState<number>();
  const [startS, onPlaylistStart] = useState(0);
  /** The result continues at the position where the preview has stopped. */
  const resumePosition = useRef(0);
  const isUserSelected = playback.seconds !== undefined;

  useLayoutEffect(() => {
    const element = player.current!;
    if (isUserSelected || playback.waitsForClick) return;
    // Without a click, browsers play only silently. It also must not interrupt another video.
    element.muted = true;
    element.autoplay =
      !document.hidden && findOtherPlayers(element).every((other) => !other.autoplay);
    return () => setMembership(watchedJobs, job.job, false);
  }, []);

  useLayoutEffect(() => {
    const element = player.current!;
    const audio = tracks?.audio.names[tracks.audio.selected];
    const seconds = playback.seconds ?? resumePosition.current;
    onTracks(undefined);
    onOffset(undefined);
    const options = { seconds, audio, onTracks, onOffset, onPlaylistStart };
    const stop = loadMedia(element, playback.source, options);
    return () => {
      resumePosition.current = element.currentTime;
      element.defaultPlaybackRate = element.playbackRate;
      stop();
    };
  }, [playback.source]);

  useLayoutEffect(() => {
    const element = player.current!;
    if (playback.seconds === undefined) return;
    element.autoplay = true;
    element.focus({ preventScroll: true });
    element.scrollIntoView({ block: "nearest", behavior: "smooth" });
    // Only a loaded video needs this seek, because `loadMedia` sets the position of a new one.
    if (!element.readyState) return;
    element.currentTime = playback.seconds;
    element.play().catch(() => undefined);
  }, [isUserSelected && playback]);

  const mediaProps = {
    ref: player,
    controls: true,
    "aria-label": job.file,
    tabIndex: 0,
    onPlay: () => {
      // Events also come after the element is removed.
      const element = player.current;
      if (!element) return;
      element.autoplay = true;
      for (const other of findOtherPlayers(element)) other.pause();
      if (job.playable_s) setMembership(watchedJobs, job.job, true);
    },
    onPause: () => player.current?.removeAttribute("autoplay"),
    onEnded: () => setMembership(watchedJobs, job.job, false),
  };

  // The element has no size of its own while its source changes.
  const keepAspectRatio = ({ currentTarget: video }: { currentTarget: HTMLVideoElement }) => {
    if (video.videoWidth) video.style.aspectRatio = `${video.videoWidth} / ${video.videoHeight}`;
  };

  // An excerpt has a timeline of its own, on which rows have no place.
  const result = toResult(job);
  const isExcerpt = result.outputs.some(
    (output) => output.kind === "excerpt" && getOutputUrl(result, output) === playback.source,
  );
  const screen =
    offsetS === undefined || isExcerpt ? undefined : { element: player, offsetS, startS };

  return (
    <div class="player">
      {playback.isAudio ? (
        <audio {...mediaProps} />
      ) : (
        <video
          {...mediaProps}
          playsinline
          poster={playback.poster}
          onLoadedMetadata={keepAspectRatio}
        >
          <SubtitleTracks result={result} source={playback.source} />
          <CaptionsTrack result={result} source={playback.source} />
        </video>
      )}
      <TrackMenus tracks={tracks} />
      <Rows job={job} screen={screen} />
      {job.playable_s && job.duration_s && job.playable_s < job.duration_s && (
        <p class="note">
          {formatPosition(job.playable_s)} of {formatPosition(job.duration_s)} can be played so far.
        </p>
      )}
    </div>
  );
}
