// The subtitle files of an MP4, as tracks of the browser's own player. Only Safari shows the tracks
// that are inside the file.

import { getOutputUrl } from "./job.ts";
import type { Result } from "./job.ts";

/** It belongs inside a media element. The files of `video.mp4` are named like `video.de.vtt`. */
export function SubtitleTracks({ result, source = "" }: { result: Result; source?: string }) {
  const mp4 = result.outputs.find(
    (output) => output.kind === "transcode" && getOutputUrl(result, output) === source,
  );
  if (!mp4 || navigator.vendor.startsWith("Apple")) return null;
  const prefix = mp4.name.replace(/[^.]*$/, "");

  return result.outputs
    .filter(({ name, kind }) => !kind && name.startsWith(prefix) && name.endsWith(".vtt"))
    .map((output) => {
      const [language = "und", ...qualifiers] = output.name.slice(prefix.length).split(".");
      return (
        <track
          key={getOutputUrl(result, output)}
          kind="subtitles"
          srclang={language}
          label={nameTrack(language, qualifiers.slice(0, -1))}
          src={getOutputUrl(result, output)}
        />
      );
    });
}

function nameTrack(language: string, qualifiers: string[]): string {
  const isTag = /^(?!und)[a-z]{2,3}(-([A-Z]{2}|[A-Z][a-z]{3}|\d{3}))?$/.test(language);
  const names = new Intl.DisplayNames("en", { type: "language" });
  const name = (isTag && names.of(language)) || "Subtitles";
  const details = qualifiers.map((word) => (word === "sdh" ? "SDH" : word));
  return details.length ? `${name} (${details.join(", ")})` : name;
}
