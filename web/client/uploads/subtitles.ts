// Gives the videos that a person has chosen the subtitle files that came with them.

import type { SubtitleFile } from "../../service/model/schema.ts";
import { checkSubtitles, findVideos, isSubtitleFile } from "../../service/model/subtitles.ts";
import type { PickedFile } from "./file-picker.ts";

export interface PickedVideo extends PickedFile {
  subtitles: SubtitleFile[];
}

/** A single video gets all files that were chosen with it. Otherwise the names decide. */
export async function attachSubtitles(
  picked: PickedFile[],
): Promise<{ videos: PickedVideo[]; problems: string[] }> {
  const getPath = ({ directory = "", file }: PickedFile) => directory + file.name;
  const videos = picked
    .filter(({ file }) => !isSubtitleFile(file.name))
    .map((video) => ({ ...video, files: [] as File[] }));
  const paths = videos.map(getPath);

  const problems: string[] = [];
  for (const subtitles of picked.filter(({ file }) => isSubtitleFile(file.name))) {
    const { file, directory } = subtitles;
    const matches =
      paths.length === 1 && !directory ? paths : findVideos(getPath(subtitles), paths);
    if (!matches.length) {
      problems.push(
        `"${file.name}" matches no video. Name it after its video and choose both together, ` +
          "or add it on the page of a finished video.",
      );
    }
    for (const video of videos.filter((video) => matches.includes(getPath(video)))) {
      const problem = checkSubtitles([...video.files, file]);
      if (problem) problems.push(`${problem} "${video.file.name}" is uploaded without it.`);
      else video.files.push(file);
    }
  }

  const read = async ({ files, ...video }: (typeof videos)[number]) => ({
    ...video,
    subtitles: await Promise.all(files.map(readSubtitleFile)),
  });
  return { videos: await Promise.all(videos.map(read)), problems };
}

/** The bytes stay as they are, because the cluster finds out their encoding. */
export async function readSubtitleFile(file: File): Promise<SubtitleFile> {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const binary = Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
  return { name: file.name, base64: btoa(binary) };
}
