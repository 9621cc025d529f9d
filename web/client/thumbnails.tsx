// The bar of segments and the film strip. The strip can be clicked. A button beside it does the
// same for the keyboard.

import { useEffect, useState } from "preact/hooks";
import { addressOf, find, playable } from "./job.ts";
import type { Result } from "./job.ts";
import { finished } from "./events.ts";
import { Still } from "./video-frame.tsx";
import { position } from "./format.ts";
import type { Job } from "../service/schema.ts";

/** More cells would be too narrow to see. If there are more segments, one cell shows several. */
const MAX_CELLS = 60;

export function Segments({ job, segments }: { job: Job; segments: string }) {
  const cells = Math.min(segments.length, MAX_CELLS);
  const from = (cell: number) => Math.floor((cell * segments.length) / cells);
  return (
    <div
      class="segments"
      role="progressbar"
      aria-label={`Segments of ${job.file}`}
      aria-valuemin={0}
      aria-valuemax={segments.length}
      aria-valuenow={finished(job)}
    >
      {Array.from({ length: cells }, (_, cell) => {
        const part = segments.slice(from(cell), from(cell + 1));
        const done = part.replaceAll("0", "").length / part.length;
        return <i key={cell} class={done === 1 ? "done" : done ? "some" : ""} />;
      })}
    </div>
  );
}

const FRAMES = 8;
/** Pixels between the tiles of a contact sheet, and around them. */
const GAP = 4;

interface Size {
  width: number;
  height: number;
}

/** One frame of the video: a part of a picture that has several. */
interface Frame extends Size {
  picture: string;
  whole: Size;
  x: number;
  y: number;
  seconds: number;
}

/** Frames of the video in one row. With `play`, a click on one plays the video from there. */
function Film({ result, play }: { result: Result; play: ((seconds: number) => void) | undefined }) {
  const [frames, setFrames] = useState<Frame[]>([]);
  const source = sourceOf(result);
  useEffect(() => {
    // Without its pictures a card is still useful.
    source?.frames().then(setFrames, (error: unknown) => console.warn("no frames", error));
  }, [source?.name]);
  if (!source) return null;
  const count = frames.length || FRAMES;
  const shown = Array.from(
    { length: Math.min(FRAMES, count) },
    (_, index, all = Math.min(FRAMES, count)) => {
      return frames[Math.floor(((index + 0.5) * count) / all)];
    },
  );
  return (
    <div class={`film ${play ? "plays" : ""}`} role="img" aria-label={`Frames of ${result.file}`}>
      {shown.map((frame, index) => (
        <i
          key={index}
          title={frame && (play ? `Play from ${position(frame.seconds)}` : position(frame.seconds))}
          onClick={() => frame && play?.(frame.seconds)}
          style={frame && styleOf(frame)}
        />
      ))}
    </div>
  );
}

/** What a result looks like: its frames, or else a picture of it, or else a frame of its video. */
export function Pictures({
  result,
  play,
  hasPlayer,
}: {
  result: Result;
  play: ((seconds: number) => void) | undefined;
  /** A player is open. A single picture would only repeat it. */
  hasPlayer: boolean;
}) {
  const media = playable(result);
  // An excerpt does not have the times of the frames.
  const seek = media?.kind === "excerpt" ? undefined : play;
  if (sourceOf(result)) return <Film result={result} play={seek} />;
  if (hasPlayer && media?.kind !== "audio") return null;
  const label = `A picture of ${result.file}`;
  const onClick = () => play?.(0);
  const picture = find(result, "poster", "contact_sheet");
  if (picture)
    return <img class="poster" src={addressOf(result, picture)} alt={label} onClick={onClick} />;
  const video = find(result, "transcode", "excerpt");
  return video ? <Still source={addressOf(result, video)} label={label} onClick={onClick} /> : null;
}

function sourceOf(result: Result): { name: string; frames: () => Promise<Frame[]> } | undefined {
  const { contact_sheet: sheet, outputs, duration_s } = result;
  if (sheet && outputs.some(({ name }) => name === sheet.name)) {
    return {
      name: addressOf(result, sheet),
      frames: () => ofSheet(addressOf(result, sheet), sheet, duration_s ?? 0),
    };
  }
  const thumbnails = find(result, "thumbnails");
  return (
    thumbnails && {
      name: addressOf(result, thumbnails),
      frames: () => ofCues(result, addressOf(result, thumbnails)),
    }
  );
}

function sizeOf(picture: string): Promise<Size> {
  return new Promise((done, fail) => {
    const image = new Image();
    image.onload = () => done({ width: image.naturalWidth, height: image.naturalHeight });
    image.onerror = () => fail(new Error(`${picture} cannot be loaded`));
    image.src = picture;
  });
}

async function ofSheet(
  picture: string,
  { columns, rows }: { columns: number; rows: number },
  duration: number,
): Promise<Frame[]> {
  const whole = await sizeOf(picture);
  const width = (whole.width - GAP) / columns - GAP;
  const height = (whole.height - GAP) / rows - GAP;
  const count = columns * rows;
  return Array.from({ length: count }, (_, index) => {
    const place = {
      x: GAP + (index % columns) * (width + GAP),
      y: GAP + Math.floor(index / columns) * (height + GAP),
    };
    return {
      picture,
      whole,
      width,
      height,
      ...place,
      seconds: ((2 * index + 1) / (2 * count)) * duration,
    };
  });
}

/** For each time span, WebVTT names a part of a picture: `thumbnails-1.jpg#xywh=160,0,160,90`. */
async function ofCues(result: Result, address: string): Promise<Frame[]> {
  const text = await (await fetch(address)).text();
  const cues = [
    ...text.matchAll(/^(\d+):(\d+):([\d.]+) --> .*\n(.+)#xywh=(\d+),(\d+),(\d+),(\d+)$/gm),
  ];
  const names = new Set(cues.map(([, , , , name = ""]) => name));
  const sizes = new Map(
    await Promise.all(
      [...names].map(async (name) => [name, await sizeOf(addressOf(result, { name }))] as const),
    ),
  );
  return cues.flatMap(([, hours, minutes, seconds, name = "", ...place]) => {
    const [x = 0, y = 0, width = 0, height = 0] = place.map(Number);
    const whole = sizes.get(name);
    const at = 3600 * Number(hours) + 60 * Number(minutes) + Number(seconds);
    return whole
      ? [{ picture: addressOf(result, { name }), whole, x, y, width, height, seconds: at }]
      : [];
  });
}

/** The CSS for an element that shows only this frame of the picture. */
function styleOf({ picture, whole, x, y, width, height }: Frame) {
  // A position of P% puts the point at P% of the picture on the point at P% of the element.
  const percent = (at: number, part: number, all: number) =>
    all === part ? "0" : `${(100 * at) / (all - part)}%`;
  return {
    aspectRatio: `${width / height}`,
    backgroundImage: `url("${picture}")`,
    backgroundSize: `${(100 * whole.width) / width}% ${(100 * whole.height) / height}%`,
    backgroundPosition: `${percent(x, width, whole.width)} ${percent(y, height, whole.height)}`,
  };
}
