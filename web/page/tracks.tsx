// Menus for the sound track and the subtitles of an HLS video.

import type { Choice, Tracks } from "./media.ts";

export function TrackMenus({ tracks }: { tracks: Tracks | undefined }) {
  if (!tracks) return null;
  const [hasSound, hasSubtitles] = [
    tracks.sound.names.length > 1,
    tracks.subtitles.names.length > 0,
  ];
  if (!hasSound && !hasSubtitles) return null;
  return (
    <div class="tracks">
      {hasSound && <Menu label="Sound" choice={tracks.sound} />}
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
