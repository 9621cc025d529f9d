// The fields for the edits of a video: trim, poster, loudness and watermark.

import { computed, signal } from "@preact/signals";
import { useRef } from "preact/hooks";
import {
  checkEdits,
  checkImage,
  DEFAULT_WATERMARK_PERCENT,
  MAX_IMAGE_BYTES,
  parseTime,
  toSentence,
} from "../../service/model/edits.ts";
import type { Edits, Watermark } from "../../service/model/schema.ts";
import { POSITIONS } from "../../service/model/watermark-positions.ts";
import { callApi } from "../api/api.ts";
import { formatPosition } from "../ui/format.ts";

const LOUDNESS_OPTIONS = [
  ["", "Unchanged"],
  ["-14", "−14 LUFS, music"],
  ["-16", "−16 LUFS, web and podcasts"],
  ["-23", "−23 LUFS, broadcast"],
] as const;
/** If the browser needs longer to read a file's duration, the cluster checks the trim instead. */
const METADATA_TIMEOUT_MS = 3000;

function toFields({ start_s, end_s, poster_s, loudness_lufs, watermark }: Edits) {
  const formatTime = (seconds?: number) => (seconds === undefined ? "" : formatExactly(seconds));
  return {
    start: formatTime(start_s),
    end: formatTime(end_s),
    poster: formatTime(poster_s),
    loudness: String(loudness_lufs ?? ""),
    position: (watermark?.position ?? POSITIONS[0]) as string,
    size: String(watermark?.size_percent ?? DEFAULT_WATERMARK_PERCENT),
  };
}
type Fields = ReturnType<typeof toFields>;

/** The chosen PNG in Base64, or the id of one that is stored, or why it cannot be used. */
interface Image {
  png?: string;
  id?: string | undefined;
  problem?: string;
}

/** What a person has entered into one form. */
export class EditsState {
  readonly fields = signal(toFields({}));
  readonly image = signal<Image>({});

  /** The `image` of a new watermark stays empty until `store` has stored it. */
  readonly edits = computed((): Edits => {
    const { start, end, poster, loudness, position, size } = this.fields.value;
    const { png, id } = this.image.value;
    const watermark = {
      image: id ?? "",
      position: position as never,
      size_percent: Math.round(Number(size)),
    };
    const start_s = parseTime(start.trim());
    const end_s = parseTime(end.trim());
    const poster_s = parseTime(poster.trim());

    return {
      ...(start_s ? { start_s } : {}),
      ...(end_s === undefined ? {} : { end_s }),
      ...(poster_s === undefined ? {} : { poster_s }),
      ...(loudness ? { loudness_lufs: Number(loudness) } : {}),
      ...(png || id ? { watermark } : {}),
    };
  });

  /** A sentence about the first wrong value. */
  readonly error = computed(() => {
    const { start, end, poster } = this.fields.value;
    const times = [start, end, poster].map((text) => text.trim());
    const isUnreadable = times.some((text) => text && parseTime(text) === undefined);
    const problem = isUnreadable
      ? "write a time as 90, 1:30.5 or 1:02:03"
      : (this.image.value.problem ?? checkEdits(this.edits.value));
    return problem && toSentence(problem);
  });

  constructor(edits: Edits) {
    this.set(edits);
  }

  set(edits: Edits): void {
    this.fields.value = toFields(edits);
    this.image.value = { id: edits.watermark?.image };
  }

  /** Stores a new watermark, and returns the edits. */
  async store(): Promise<Edits> {
    const edits = structuredClone(this.edits.value);
    const { png } = this.image.value;
    if (edits.watermark && png) {
      const stored = await callApi<Watermark>("POST", "/api/watermarks", { png });
      edits.watermark.image = stored.image;
    }
    return edits;
  }
}

/** The edits of the next upload. */
export const nextEdits = new EditsState({});

/** Returns why the start or the poster does not fit this file, if the browser can tell. */
export async function checkTrim(file: File): Promise<string | undefined> {
  const { start_s = 0, poster_s = 0 } = nextEdits.edits.value;
  // For other formats a browser only estimates the duration.
  if (!(start_s || poster_s) || !/\.(mp4|m4[av]|mov)$/i.test(file.name)) return undefined;

  const video = Object.assign(document.createElement("video"), { preload: "metadata" });
  video.src = URL.createObjectURL(file);
  await new Promise((resolve) => {
    video.onloadedmetadata = resolve;
    video.onerror = resolve;
    setTimeout(resolve, METADATA_TIMEOUT_MS);
  });
  URL.revokeObjectURL(video.src);

  if (!(video.duration > 0 && (video.duration <= start_s || video.duration < poster_s))) {
    return undefined;
  }
  const advice = `Choose an earlier ${video.duration <= start_s ? "start" : "poster"}.`;
  return `"${file.name}" lasts only ${formatPosition(video.duration)}. ${advice}`;
}

/** Returns the edits for an upload. It clears the times, which fit only these videos. */
export async function takeEdits(): Promise<Edits> {
  const edits = await nextEdits.store();
  nextEdits.fields.value = { ...nextEdits.fields.value, start: "", end: "", poster: "" };
  return edits;
}

function formatExactly(seconds: number): string {
  const ms = Math.round(seconds * 1000);
  const fraction = ((ms % 1000) / 1000).toFixed(3).replace(/^\d|\.?0+$/g, "");
  return formatPosition(Math.floor(ms / 1000)) + fraction;
}

/** Returns a text such as `from 0:05.5 to 1:30, −16 LUFS, watermark`, or "" without edits. */
export function describeEdits(edits: Edits): string {
  const { start_s, end_s, poster_s, loudness_lufs, watermark } = edits;
  const trim = [start_s && `from ${formatExactly(start_s)}`, end_s && `to ${formatExactly(end_s)}`];
  return [
    trim.filter(Boolean).join(" "),
    poster_s !== undefined && `poster at ${formatExactly(poster_s)}`,
    loudness_lufs && `−${-loudness_lufs} LUFS`,
    watermark && "watermark",
  ]
    .filter(Boolean)
    .join(", ");
}

async function readImage(file: File | undefined): Promise<Image> {
  if (!file) return {};
  if (file.size > MAX_IMAGE_BYTES) return { problem: "the watermark is too large; allowed: 1 MB" };
  const bytes = new Uint8Array(await file.arrayBuffer());
  const binary = Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
  const problem = checkImage(binary);
  if (problem) return { problem };

  try {
    await createImageBitmap(file);
    return { png: btoa(binary) };
  } catch {
    return { problem: "the watermark is damaged" };
  }
}

export function EditsForm() {
  const description = describeEdits(nextEdits.edits.value);
  return (
    <details class="edits">
      <summary>
        {description ? (
          <b>The next upload is edited: {description}</b>
        ) : (
          "Trim, poster, loudness, watermark"
        )}
      </summary>
      <form onSubmit={(event) => event.preventDefault()}>
        <EditFields state={nextEdits} />
      </form>
    </details>
  );
}

export function EditFields({ state }: { state: EditsState }) {
  const { fields, image, edits, error } = state;
  const fileInput = useRef<HTMLInputElement>(null);
  const bindField = (name: keyof Fields) => ({
    value: fields.value[name],
    onInput: ({ currentTarget }: { currentTarget: { value: string } }) =>
      (fields.value = { ...fields.value, [name]: currentTarget.value }),
  });
  const clear = () => {
    state.set({});
    if (fileInput.current) fileInput.current.value = "";
  };

  // The API and vpctl allow any loudness.
  const { loudness } = fields.value;
  const loudnessOptions = LOUDNESS_OPTIONS.some(([value]) => value === loudness)
    ? LOUDNESS_OPTIONS
    : [...LOUDNESS_OPTIONS, [loudness, `−${-loudness} LUFS`]];

  return (
    <>
      <label>
        Start
        <input type="text" placeholder="0:00" {...bindField("start")} />
      </label>
      <label>
        End
        <input type="text" placeholder="1:30.5" {...bindField("end")} />
      </label>
      <label>
        Poster at
        <input type="text" placeholder="automatic" {...bindField("poster")} />
      </label>
      <label>
        Loudness
        <select {...bindField("loudness")}>
          {loudnessOptions.map(([value, name]) => (
            <option key={value} value={value}>
              {name}
            </option>
          ))}
        </select>
      </label>
      <label class="long">
        {image.value.id ? "Replace the watermark (PNG)" : "Watermark (PNG)"}
        <input
          ref={fileInput}
          type="file"
          accept="image/png"
          onChange={async (event) =>
            (image.value = await readImage(event.currentTarget.files?.[0]))
          }
        />
      </label>
      {edits.value.watermark && (
        <>
          <label>
            Position
            <select {...bindField("position")}>
              {POSITIONS.map((name) => (
                <option key={name} value={name}>
                  {name.replace("-", " ")}
                </option>
              ))}
            </select>
          </label>
          <label>
            Size in %
            <input type="number" min={1} max={100} {...bindField("size")} />
          </label>
        </>
      )}
      <p role="alert">{error.value}</p>
      {(describeEdits(edits.value) || error.value) && (
        <button type="button" class="small" onClick={clear}>
          Clear edits
        </button>
      )}
    </>
  );
}
