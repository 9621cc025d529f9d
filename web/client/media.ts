// Plays a file or HLS in the browser's own player. Renews the file's address when it has expired.

import type { HlsConfig, Loader, LoaderContext } from "hls.js";

/** Retries for a file that does not play, after 0, 1, 2… times the pause. */
const MAX_ATTEMPTS = 6;
const PAUSE_MS = 1000;
/** If HLS fails again this soon after a retry, the page gives up. hls.js has retried as well. */
const RETRY_MS = 5000;
/** A playlist that grows is loaded again after this time, or half of it if nothing was new. */
const RELOAD_S = 2;

/** Only Safari plays HLS itself. Some other browsers claim that they can, and then fail. */
const isSafari = navigator.vendor.startsWith("Apple");

/** The audio tracks or the subtitles of an HLS video. */
export interface Choice {
  names: string[];
  /** -1: none. */
  chosen: number;
  choose: (index: number) => void;
}

export interface Tracks {
  audio: Choice;
  subtitles: Choice;
}

interface Options {
  /** Start here. */
  seconds?: number;
  /** Name of the audio track to start with. */
  audio?: string;
  /** Called for each change. Safari has its own menus, and does not call it. */
  onTracks: (tracks: Tracks) => void;
}

/** Returns a function that stops loading. */
export function load(element: HTMLMediaElement, source: string, options: Options): () => void {
  // The style sheet hides the spinner of a video that waits for data.
  element.onwaiting = () => element.toggleAttribute("data-waiting", true);
  element.oncanplay = () => element.toggleAttribute("data-waiting", false);
  return source.endsWith(".m3u8") && !isSafari
    ? loadPlaylist(element, source, options)
    : loadFile(element, source, options.seconds ?? 0);
}

function loadFile(element: HTMLMediaElement, source: string, seconds: number): () => void {
  let attempts = 0;
  let retry: ReturnType<typeof setTimeout> | undefined;
  element.src = source;
  if (seconds) element.currentTime = seconds;
  element.onplaying = () => (attempts = 0);
  element.onerror = () => {
    // The address on S3 expires after an hour, or an instance of the service has failed. Get a new
    // address and continue at the same position.
    if (attempts === MAX_ATTEMPTS) return;
    const at = element.currentTime || seconds;
    retry = setTimeout(() => {
      element.src = source;
      element.currentTime = at;
      element.play().catch(() => undefined);
    }, attempts++ * PAUSE_MS);
  };
  return () => {
    clearTimeout(retry);
    element.onplaying = element.onerror = null;
  };
}

function loadPlaylist(element: HTMLMediaElement, source: string, options: Options): () => void {
  let end: (() => void) | undefined;
  let reload: ReturnType<typeof setTimeout> | undefined;
  let isOver = false;
  void import("hls.js").then(({ default: Hls }) => {
    if (isOver) return;
    // To hls.js a playlist that grows is a live stream, in which it would seek to the newest part.
    class Player extends Hls {
      override get liveSyncPosition() {
        return null;
      }
    }
    // hls.js waits up to a target duration before it loads such a playlist again.
    class PlaylistLoader extends Hls.DefaultConfig.loader {
      override load(...[context, config, callbacks]: Parameters<Loader<LoaderContext>["load"]>) {
        const onSuccess: typeof callbacks.onSuccess = (answer, ...rest) => {
          const text = String(answer.data);
          if (!text.includes("#EXT-X-ENDLIST"))
            answer.data = text.replace(/(?<=#EXT-X-TARGETDURATION:)\d+/, String(RELOAD_S));
          callbacks.onSuccess(answer, ...rest);
        };
        super.load(context, config, { ...callbacks, onSuccess });
      }
    }
    const isLive = source.endsWith("/live/live.m3u8");
    const player = new (isLive ? Hls : Player)({
      // hls.js loads its worker from a blob, which the page's content security policy forbids.
      enableWorker: false,
      startPosition: isLive ? -1 : (options.seconds ?? 0),
      capLevelToPlayerSize: true,
      pLoader: PlaylistLoader as HlsConfig["pLoader"],
      audioPreference: options.audio ? { name: options.audio } : undefined,
    });
    const report = () =>
      options.onTracks({
        audio: {
          names: player.audioTracks.map(({ name }) => name),
          chosen: player.audioTrack,
          choose: (index) => (player.audioTrack = index),
        },
        subtitles: {
          names: player.subtitleTracks.map(({ name }) => name),
          chosen: player.subtitleTrack,
          choose: (index) => (player.subtitleTrack = index),
        },
      });
    player.on(Hls.Events.AUDIO_TRACK_SWITCHING, report);
    player.on(Hls.Events.SUBTITLE_TRACKS_UPDATED, report);
    player.on(Hls.Events.SUBTITLE_TRACK_SWITCH, report);
    let retried = 0;
    player.on(Hls.Events.ERROR, (_, { fatal, type }) => {
      if (!fatal) return;
      // A broadcast may be back after any outage.
      if (isLive) return void (reload = setTimeout(() => player.loadSource(source), RETRY_MS));
      if (Date.now() - retried < RETRY_MS) return;
      retried = Date.now();
      if (type === Hls.ErrorTypes.MEDIA_ERROR) player.recoverMediaError();
      else if (!player.levels.length) player.loadSource(source);
      else player.startLoad(element.currentTime || options.seconds || 0);
    });
    player.loadSource(source);
    player.attachMedia(element);
    end = () => player.destroy();
  });
  return () => {
    isOver = true;
    clearTimeout(reload);
    end?.();
  };
}
