// The form with the edits of the next upload: trim, loudness and watermark.

import { computed, signal } from "@preact/signals";
import {
  checkEdits,
  checkImage,
  DEFAULT_PERCENT,
  MAX_IMAGE_BYTES,
  parseTime,
  POSITIONS,
  sentenceOf,
} from "../service/edits.ts";
import { call } from "./api.ts";
import { position } from "./format.ts";
import type { Edits, Watermark } from "../service/schema.ts";

const LOUDNESS = [
  ["", "Unchanged"],
  ["-14", "−14 LUFS, music"],
  ["-16", "−16 LUFS, web and podcasts"],
  ["-23", "−23 LUFS, broadcast"],
] as const;
/** A browser that needs longer to read a file's length leaves the check to the cluster. */
const METADATA_MS = 3000;

const EMPTY = {
  start: "",
  end: "",
  loudness: "",
  position: POSITIONS[0] as string,
  size: String(DEFAULT_PERCENT),
};
const fields = signal(EMPTY);
/** The chosen PNG in Base64, or why it cannot be used. */
const image = signal<{ png?: string; problem?: string }>({});

/** The watermark has no image yet. */
const edits = computed((): Edits => {
  const { start, end, loudness, position, size } = fields.value;
  const watermark = { image: "", position: position as never, size_percent: Math.round(+size) };
  const [start_s, end_s] = [start, end].map((text) => parseTime(text.trim()));
  return {
    ...(start_s ? { start_s } : {}),
    ...(end_s === undefined ? {} : { end_s }),
    ...(loudness ? { loudness_lufs: Number(loudness) } : {}),
    ...(image.value.png ? { watermark } : {}),
  };
});

/** A sentence about the first wrong value. */
export const wrongEdit = computed(() => {
  const times = [fields.value.start, fields.value.end].map((text) => text.trim());
  const isUnreadable = times.some((text) => text && parseTime(text) === undefined);
  const problem = isUnreadable
    ? "write a time as 90, 1:30.5 or 1:02:03"
    : (image.value.problem ?? checkEdits(edits.value));
  return problem && sentenceOf(problem);
});

/** Why the trim does not fit this file, if the browser can tell. */
export async function objectionToTrim(file: File): Promise<string | undefined> {
  const { start_s } = edits.value;
  // For other formats a browser only estimates the length.
  if (!start_s || !/\.(mp4|m4[av]|mov)$/i.test(file.name)) return undefined;
  const video = Object.assign(document.createElement("video"), { preload: "metadata" });
  video.src = URL.createObjectURL(file);
  await new Promise((done) => {
    video.onloadedmetadata = video.onerror = done;
    setTimeout(done, METADATA_MS);
  });
  URL.revokeObjectURL(video.src);
  if (!(video.duration > 0 && video.duration <= start_s)) return undefined;
  return `"${file.name}" lasts only ${position(video.duration)}. Choose an earlier start.`;
}

/** Stores the watermark, and returns the edits. The trim is cleared: it fits only these videos. */
export async function takeEdits(): Promise<Edits> {
  const [taken, { png }] = [structuredClone(edits.value), image.value];
  if (taken.watermark)
    Object.assign(taken.watermark, await call<Watermark>("POST", "/api/watermarks", { png }));
  fields.value = { ...fields.value, start: "", end: "" };
  return taken;
}

/** `from 0:05.5 to 1:30, −16 LUFS, watermark`. Empty without edits. */
export function describeEdits({ start_s, end_s, loudness_lufs, watermark }: Edits): string {
  const exact = (seconds: number) =>
    position(seconds) + (seconds % 1).toFixed(3).replace(/^\d|\.?0+$/g, "");
  const trim = [start_s && `from ${exact(start_s)}`, end_s && `to ${exact(end_s)}`];
  return [
    trim.filter(Boolean).join(" "),
    loudness_lufs && `−${-loudness_lufs} LUFS`,
    watermark && "watermark",
  ]
    .filter(Boolean)
    .join(", ");
}

async function readImage(file: File | undefined): Promise<typeof image.value> {
  if (!file) return {};
  if (file.size > MAX_IMAGE_BYTES) return { problem: "the watermark is too large; allowed: 1 MB" };
  const bytes = new Uint8Array(await file.arrayBuffer());
  const binary = Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
  const problem =
    checkImage(binary) ??
    (await createImageBitmap(file).then(
      () => undefined,
      () => "the watermark is damaged",
    ));
  return problem ? { problem } : { png: btoa(binary) };
}

function bind(name: keyof typeof EMPTY) {
  return {
    value: fields.value[name],
    onInput: ({ currentTarget }: { currentTarget: { value: string } }) =>
      (fields.value = { ...fields.value, [name]: currentTarget.value }),
  };
}

export function EditsForm() {
  const chosen = describeEdits(edits.value);
  const clear = () => {
    fields.value = EMPTY;
    image.value = {};
  };
  return (
    <details class="edits">
      <summary>
        {chosen ? <b>The next upload is edited: {chosen}</b> : "Trim, loudness, watermark"}
      </summary>
      <form onReset={clear} onSubmit={(event) => event.preventDefault()}>
        <label>
          Start
          <input type="text" placeholder="0:00" {...bind("start")} />
        </label>
        <label>
          End
          <input type="text" placeholder="1:30.5" {...bind("end")} />
        </label>
        <label class="long">
          Loudness
          <select {...bind("loudness")}>
            {LOUDNESS.map(([value, name]) => (
              <option key={value} value={value}>
                {name}
              </option>
            ))}
          </select>
        </label>
        <label class="long">
          Watermark (PNG)
          <input
            type="file"
            accept="image/png"
            onChange={async (event) =>
              (image.value = await readImage(event.currentTarget.files?.[0]))
            }
          />
        </label>
        {image.value.png && (
          <>
            <label>
              Position
              <select {...bind("position")}>
                {POSITIONS.map((name) => (
                  <option key={name} value={name}>
                    {name.replace("-", " ")}
                  </option>
                ))}
              </select>
            </label>
            <label>
              Size in %
              <input type="number" min={1} max={100} {...bind("size")} />
            </label>
          </>
        )}
        <p role="alert">{wrongEdit.value}</p>
        {(chosen || wrongEdit.value) && (
          <button type="reset" class="small">
            Clear edits
          </button>
        )}
      </form>
    </details>
  );
}
