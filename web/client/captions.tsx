// The automatic captions of a result, as a track of the browser's own player.

import { addressOf, find } from "./job.ts";
import type { Result } from "./job.ts";

/** A child of a media element. The browser shows it, and has a button to turn it off. */
export function CaptionsTrack({ result }: { result: Result }) {
  const captions = find(result, "captions");
  if (!captions) return null;
  const language = captions.language ?? undefined;
  return (
    <track
      kind="captions"
      label={`${nameOf(language)} (automatic)`}
      srclang={language}
      src={addressOf(result, captions)}
      ref={load}
      onLoad={show}
    />
  );
}

/** If a new track is showing at once, Chromium also turns on the first subtitles. */
function load(element: HTMLTrackElement | null): void {
  if (element) element.track.mode = "hidden";
}

/** Unless the viewer has chosen subtitles. */
function show({ currentTarget: element }: { currentTarget: HTMLTrackElement }): void {
  const tracks = [...(element.parentElement as HTMLMediaElement).textTracks];
  if (tracks.every(({ mode }) => mode !== "showing")) element.track.mode = "showing";
}

function nameOf(language: string | undefined): string {
  const isCode = language && /^[a-z]{2,3}$/.test(language);
  return (isCode && new Intl.DisplayNames("en", { type: "language" }).of(language)) || "Captions";
}
