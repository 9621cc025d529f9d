// The playlists of a video that is still being transcoded. On S3 they are complete from the
// beginning, and name segments that do not exist yet.

/** Playlists round their times. */
const TOLERANCE_S = 0.05;

/** Workers can write the playlists. So a name must not lead to another directory or host. */
export function isArtifactName(name: string): boolean {
  return /^(?!\.\.?$)[A-Za-z0-9._-]+$/.test(name);
}

/** Whether this line of a playlist names nothing but artifacts. */
export function namesOnlyArtifacts(line: string): boolean {
  const isTag = !line || line.startsWith("#");
  const names = isTag ? [...line.matchAll(/URI="?([^",]*)/g)].map((match) => match[1]!) : [line];
  return names.every(isArtifactName);
}

/**
 * The playlist without the segments that begin at `playableS` or later, and then without its end
 * tag. Undefined if it names anything but artifacts.
 */
export function cut(playlist: string, playableS: number): string | undefined {
  const kept: string[] = [];
  let startS = 0;
  for (const line of playlist.trimEnd().split(/\r\n|\r|\n/)) {
    if (line.startsWith("#EXTINF:")) {
      if (!(startS < playableS - TOLERANCE_S)) break;
      startS += parseFloat(line.slice("#EXTINF:".length));
    }
    if (!namesOnlyArtifacts(line)) return undefined;
    kept.push(line);
  }
  // Otherwise Safari begins a playlist that grows at its end.
  if (!playlist.includes("#EXT-X-START:")) kept.splice(1, 0, "#EXT-X-START:TIME-OFFSET=0");
  return `${kept.join("\n")}\n`;
}
