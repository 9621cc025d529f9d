// The browser's own player, inside the card. It opens by itself when the beginning of a video is
// transcoded, and continues with the result when the job is done.

import { signal } from "@preact/signals";
import type { Signal } from "@preact/signals";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { CaptionsTrack } from "./captions.tsx";
import { addressOf, find, makesCaptions, resultOf } from "./job.ts";
import { load } from "./media.ts";
import type { Tracks } from "./media.ts";
import { position } from "./format.ts";
import { TrackMenus } from "./tracks.tsx";
import type { Job } from "../service/schema.ts";

interface Playing {
  job: string;
  source: string;
  /** Start here. Undefined: the player has opened by itself. */
  seconds?: number;
  isAudio?: boolean;
  poster?: string | undefined;
}

type Jobs = Signal<ReadonlySet<string>>;

/** The result that the user has chosen to play. */
export const playing = signal<Playing | undefined>(undefined);
/** Jobs whose preview has begun to play, until the video ends or its player goes away. */
export const watched: Jobs = signal(new Set());
/** Jobs whose preview the user has closed. */
const closed: Jobs = signal(new Set());

function mark(jobs: Jobs, id: string, isIn: boolean): void {
  if (jobs.peek().has(id) !== isIn) jobs.value = jobs.peek().symmetricDifference(new Set([id]));
}

export function openPreview(job: Job): void {
  mark(closed, job.job, false);
}

/** What the player on a job's card shows. Undefined: it has no player. */
export function shownOn(job: Job): Playing | undefined {
  if (playing.value?.job === job.job) return playing.value;
  if (closed.value.has(job.job)) return undefined;
  if (job.live?.is_playable) return { job: job.job, source: `/api/jobs/${job.job}/live/live.m3u8` };
  if (job.playable_s) return { job: job.job, source: `/api/jobs/${job.job}/preview/preview.m3u8` };
  const result = resultOf(job);
  const video = watched.value.has(job.job) && find(result, "transcode", "hls", "excerpt");
  return video ? { job: job.job, source: addressOf(result, video) } : undefined;
}

/** Replaces the button that opened the player. */
export function ClosePlayer({ job }: { job: Job }) {
  const close = () => {
    if (playing.value?.job === job.job) playing.value = undefined;
    mark(closed, job.job, true);
  };
  return (
    <button type="button" onClick={close} aria-label={`Close player of ${job.file}`}>
      Close player
    </button>
  );
}

export function Player({ job }: { job: Job }) {
  const shown = shownOn(job);
  return shown ? <Media job={job} shown={shown} /> : null;
}

const others = (own: HTMLMediaElement) =>
  [...document.querySelectorAll<HTMLMediaElement>(".player > [controls]")].filter(
    (element) => element !== own,
  );

/** `autoplay` says whether the element should play. Unlike `paused`, it outlasts a new source. */
function Media({ job, shown }: { job: Job; shown: Playing }) {
  const player = useRef<HTMLVideoElement>(null);
  const [tracks, onTracks] = useState<Tracks>();
  /** Where the last source has stopped. */
  const stopped = useRef(0);
  const isChosen = shown.seconds !== undefined;
  useLayoutEffect(() => {
    const element = player.current!;
    if (isChosen) return;
    // Without a click, browsers play only silently. It also must not interrupt another video.
    element.muted = true;
    element.autoplay = !document.hidden && others(element).every((other) => !other.autoplay);
    return () => mark(watched, job.job, false);
  }, []);
  useLayoutEffect(() => {
    const element = player.current!;
    const audio = tracks?.audio.names[tracks.audio.chosen];
    const seconds = shown.seconds ?? stopped.current;
    onTracks(undefined);
    const stop = load(element, shown.source, { seconds, audio, onTracks });
    return () => {
      stopped.current = element.currentTime;
      element.defaultPlaybackRate = element.playbackRate;
      stop();
    };
  }, [shown.source]);
  useLayoutEffect(() => {
    const element = player.current!;
    if (shown.seconds === undefined) return;
    element.autoplay = true;
    element.focus({ preventScroll: true });
    element.scrollIntoView({ block: "nearest", behavior: "smooth" });
    // A new position in the loaded video. For a new video, `load` sets the position.
    if (!element.readyState) return;
    element.currentTime = shown.seconds;
    element.play().catch(() => undefined);
  }, [isChosen && shown]);
  const common = {
    ref: player,
    controls: true,
    "aria-label": job.file,
    tabIndex: 0,
    onPlay: () => {
      // Events also come after the element is removed.
      const element = player.current;
      if (!element) return;
      element.autoplay = true;
      for (const other of others(element)) other.pause();
      if (job.playable_s || makesCaptions(job)) mark(watched, job.job, true);
    },
    onPause: () => player.current?.removeAttribute("autoplay"),
    onEnded: () => {
      // The card moves now, and would begin to play again in its new place.
      if (watched.value.has(job.job) && isChosen) playing.value = undefined;
      mark(watched, job.job, false);
    },
  };
  // The element has no size of its own while its source changes.
  const keepShape = ({ currentTarget: video }: { currentTarget: HTMLVideoElement }) => {
    if (video.videoWidth) video.style.aspectRatio = `${video.videoWidth} / ${video.videoHeight}`;
  };
  return (
    <div class="player">
      {shown.isAudio ? (
        <audio {...common} />
      ) : (
        <video {...common} playsinline poster={shown.poster} onLoadedMetadata={keepShape}>
          <CaptionsTrack result={resultOf(job)} />
        </video>
      )}
      <TrackMenus tracks={tracks} />
      {job.playable_s && job.duration_s && job.playable_s < job.duration_s && (
        <p class="note">
          {position(job.playable_s)} of {position(job.duration_s)} can be played so far.
        </p>
      )}
    </div>
  );
}
