// The rules for the edits of a job, as in pipeline/media/src/model/edits.rs. The page imports this too,
// so that it refuses a value before the upload.

import type { Edits } from "./schema.ts";

export const POSITIONS = [
  "bottom-right",
  "bottom-left",
  "top-right",
  "top-left",
  "center",
] as const;
export const DEFAULT_PERCENT = 20;
export const MAX_IMAGE_BYTES = 1_000_000;
const MAX_IMAGE_SIDE = 2048;
const LATEST_S = 48 * 3600;
const SHORTEST_S = 0.1;
const PNG_BEGINNING = "\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";
const PNG_END = "\0\0\0\0IEND\xaeB`\x82";

/** What is wrong and what is allowed, or undefined. */
export function checkEdits(edits: Edits): string | undefined {
  const { start_s, end_s, loudness_lufs, watermark } = edits;
  for (const [name, value, least, most, unit] of [
    ["start", start_s, 0, LATEST_S, "s"],
    ["end", end_s, 0, LATEST_S, "s"],
    ["loudness", loudness_lufs, -40, -10, "LUFS"],
    ["watermark's size", watermark?.size_percent, 1, 100, "%"],
  ] as const) {
    if (value !== undefined && !(value >= least && value <= most))
      return `the ${name} is ${value}; allowed: ${least} to ${most} ${unit}`;
  }
  // Rounded, because 0.3 - 0.2 is less than 0.1.
  if (end_s !== undefined && Math.fround(end_s - (start_s ?? 0)) < Math.fround(SHORTEST_S))
    return `the end must be at least ${SHORTEST_S} s after the start`;
  return undefined;
}

/** The same for an image, whose bytes are the characters of `binary`. */
export function checkImage(binary: string): string | undefined {
  if (!binary.startsWith(PNG_BEGINNING) || !binary.includes(PNG_END))
    return "the watermark is not a complete PNG";
  const side = (at: number) =>
    [...binary.slice(at, at + 4)].reduce((sum, byte) => 256 * sum + byte.charCodeAt(0), 0);
  if (binary.length > MAX_IMAGE_BYTES || Math.max(side(16), side(20)) > MAX_IMAGE_SIDE)
    return `the watermark is too large; allowed: 1 MB, and ${MAX_IMAGE_SIDE} pixels on each side`;
  return undefined;
}

/** Seconds from `90`, `1:30.5` or `1:02:03`. */
export function parseTime(text: string): number | undefined {
  if (!/^\d+(:[0-5]?\d){0,2}(\.\d*)?$/.test(text)) return undefined;
  return text.split(":").reduce((sum, part) => 60 * sum + Number(part), 0);
}

/** A problem as a sentence. */
export function sentenceOf(problem: string): string {
  return `${problem[0]?.toUpperCase()}${problem.slice(1)}.`;
}
