// The rules for a video's subtitle files, as in pipeline/media/src/model/subtitle_bundle.rs. The
// web app imports this too, so that it refuses a file before it reads it.

export const SUBTITLE_EXTENSIONS = ["srt", "vtt", "ass", "ssa", "sbv"];
export const MAX_SUBTITLE_FILES = 64;
/** This is for all files of a video together. */
export const MAX_SUBTITLE_BYTES = 8_000_000;

export function isSubtitleFile(name: string): boolean {
  return SUBTITLE_EXTENSIONS.some((extension) => name.toLowerCase().endsWith(`.${extension}`));
}

/** Returns a sentence about the first file that a video cannot have, if there is one. */
export function checkSubtitles(files: { name: string; size: number }[]): string | undefined {
  let totalBytes = 0;
  for (const [index, { name, size }] of files.entries()) {
    if (!isSubtitleFile(name)) {
      return `"${name}" has no subtitle format of vp; allowed: ${SUBTITLE_EXTENSIONS.join(", ")}.`;
    }
    if (size === 0) return `"${name}" is empty.`;

    totalBytes += size;
    if (index >= MAX_SUBTITLE_FILES || totalBytes > MAX_SUBTITLE_BYTES) {
      const allowed = `${MAX_SUBTITLE_FILES} files with ${MAX_SUBTITLE_BYTES / 1e6} MB together`;
      return `"${name}" exceeds the limit for a video's subtitles; allowed: ${allowed}.`;
    }
  }
  return undefined;
}

/**
 * Returns the videos with the longest name after which a subtitle file is named. A number after
 * that name means another video, as in `lesson.2.srt`. Names may begin with directories.
 */
export function findVideos(subtitleFile: string, videos: string[]): string[] {
  const file = subtitleFile.toLowerCase();
  const measureMatch = (video: string) => {
    const names = [video, video.replace(/\.[^./]*$/, "")].map((name) => name.toLowerCase());
    const isMatch = (name: string) =>
      file.startsWith(name) && /^[._ -][a-z]{2}[^/]*$/.test(file.slice(name.length));
    return names.find(isMatch)?.length ?? 0;
  };

  const longest = Math.max(1, ...videos.map(measureMatch));
  return videos.filter((video) => measureMatch(video) === longest);
}
