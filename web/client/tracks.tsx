// Menus for the audio track and the subtitles of an HLS video.

import type { Choice, Tracks } from "./media.ts";

export function TrackMenus({ tracks }: { tracks: Tracks | undefined }) {
  if (!tracks) return null;
  const [hasAudio, hasSubtitles] = [
    tracks.audio.names.length > 1,
    tracks.subtitles.names.length > 0,
  ];
  if (!hasAudio && !hasSubtitles) return null;
  return (
    <div class="tracks">
      {hasAudio && <Menu label="Audio" choice={tracks.audio} />}
      {hasSubtitles && <Menu label="Subtitles" choice={tracks.subtitles} none="Off" />}
    </div>
  );
}

function Menu({ label, choice, none }: { label: string; choice: Choice; none?: string }) {
  return (
    <label>
      {label}
      <select
        value={choice.chosen}
        onChange={(event) => choice.choose(Number(event.currentTarget.value))}
      >
        {none && <option value={-1}>{none}</option>}
        {choice.names.map((name, index) => (
          <option key={index} value={index}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
}
