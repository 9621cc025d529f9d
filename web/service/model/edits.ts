// The rules for the edits of a job, as in pipeline/media/src/model/edits.rs. The web app imports
// this too, so that it refuses a value before the upload.

import type { Edits } from "./schema.ts";

export const DEFAULT_WATERMARK_PERCENT = 20;
export const MAX_IMAGE_BYTES = 1_000_000;
const MAX_IMAGE_SIDE = 2048;
const MAX_TIME_S = 48 * 3600;
const MIN_DURATION_S = 0.1;
const UNITS_S: [RegExp, number][] = [
  [/^(h|hrs?|hours?)$/, 3600],
  [/^(m|mins?|minutes?)$/, 60],
  [/^(s|secs?|seconds?)$/, 1],
  [/^ms$/, 0.001],
];
const PNG_HEADER = "\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";
const PNG_TRAILER = "\0\0\0\0IEND\xaeB`\x82";

/** Returns what is wrong with the edits and what is allowed, or undefined if they are valid. */
export function checkEdits({
  start_s,
  end_s,
  poster_s,
  loudness_lufs,
  watermark,
}: Edits): string | undefined {
  const limits = [
    { name: "start", value: start_s, min: 0, max: MAX_TIME_S, unit: "s" },
    { name: "end", value: end_s, min: 0, max: MAX_TIME_S, unit: "s" },
    { name: "poster's time", value: poster_s, min: 0, max: MAX_TIME_S, unit: "s" },
    { name: "loudness", value: loudness_lufs, min: -40, max: -10, unit: "LUFS" },
    { name: "watermark's size", value: watermark?.size_percent, min: 1, max: 100, unit: "%" },
  ];
  for (const { name, value, min, max, unit } of limits) {
    const isAllowed = value === undefined || (value >= min && value <= max);
    if (!isAllowed) return `the ${name} is ${value}; allowed: ${min} to ${max} ${unit}`;
  }

  // Both sides are rounded, because 0.3 - 0.2 is less than 0.1 in floating point.
  if (end_s !== undefined && Math.fround(end_s - (start_s ?? 0)) < Math.fround(MIN_DURATION_S)) {
    return `the end must be at least ${MIN_DURATION_S} s after the start`;
  }
  if (poster_s !== undefined && (poster_s < (start_s ?? 0) || poster_s > (end_s ?? Infinity))) {
    const advice = "choose a time between the start and the end";
    return `the poster is at ${poster_s} s of the original; ${advice}`;
  }
  return undefined;
}

/** Takes the edits that `edits` does not set from `earlier`. Start and end count as one edit. */
export function mergeEdits(edits: Edits, earlier: Edits): Edits {
  const { start_s: _start, end_s: _end, ...untrimmed } = earlier;
  const hasTrim = edits.start_s !== undefined || edits.end_s !== undefined;
  return { ...(hasTrim ? untrimmed : earlier), ...edits };
}

/** Returns what is wrong with a watermark, if anything. Each character of `binary` is one byte. */
export function checkImage(binary: string): string | undefined {
  if (!binary.startsWith(PNG_HEADER) || !binary.includes(PNG_TRAILER)) {
    return "the watermark is not a complete PNG";
  }

  const width = readUint32(binary, PNG_HEADER.length);
  const height = readUint32(binary, PNG_HEADER.length + 4);
  if (binary.length > MAX_IMAGE_BYTES || Math.max(width, height) > MAX_IMAGE_SIDE) {
    return `the watermark is too large; allowed: 1 MB, and ${MAX_IMAGE_SIDE} pixels on each side`;
  }
  return undefined;
}

function readUint32(binary: string, offset: number): number {
  const bytes = [...binary.slice(offset, offset + 4)];
  return bytes.reduce((value, byte) => 256 * value + byte.charCodeAt(0), 0);
}

/** Parses `90`, `1:30.5`, `1:02:03` or `1m30s` into seconds. */
export function parseTime(text: string): number | undefined {
  const terms = [...text.toLowerCase().matchAll(/(\d+(?:\.\d+)?) *([a-z]+) */gy)];
  if (text && terms.map(([term]) => term).join("").length === text.length) {
    const termsS = terms.map(([, number, unit]) => {
      const unitS = UNITS_S.find(([pattern]) => pattern.test(unit!))?.[1];
      return Number(number) * (unitS ?? NaN);
    });
    const seconds = termsS.reduce((sum, termS) => sum + termS);
    return Number.isNaN(seconds) ? undefined : seconds;
  }
  if (!/^\d+(:[0-5]?\d){0,2}(\.\d*)?$/.test(text)) return undefined;
  return text.split(":").reduce((sum, part) => 60 * sum + Number(part), 0);
}

export function toSentence(problem: string): string {
  return `${problem[0]?.toUpperCase()}${problem.slice(1)}.`;
}
