// Numbers as people read them.

const UNITS = ["bytes", "kB", "MB", "GB", "TB"];

export function size(bytes: number): string {
  const unit = Math.min(UNITS.length - 1, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  const value = bytes / 1000 ** unit;
  return `${unit > 0 && value < 9.95 ? value.toFixed(1) : Math.round(value)}\u00a0${UNITS[unit]}`;
}

/** `40 s`, `1 min 12 s`, `42 min`, `1 h 5 min`. */
export function span(seconds: number): string {
  const s = Math.max(1, Math.round(seconds));
  const parts =
    s < 60
      ? [[s, "s"]]
      : s < 600
        ? [
            [Math.floor(s / 60), "min"],
            [s % 60, "s"],
          ]
        : s < 3600
          ? [[Math.round(s / 60), "min"]]
          : [
              [Math.floor(s / 3600), "h"],
              [Math.round((s % 3600) / 60), "min"],
            ];
  return parts
    .filter(([value], at) => at === 0 || value !== 0)
    .map(([value, unit]) => `${value}\u00a0${unit}`)
    .join(" ");
}

/** A position in a video: `0:42`, `1:02:03`. */
export function position(seconds: number): string {
  const s = Math.floor(seconds);
  const two = (value: number) => String(value).padStart(2, "0");
  return s < 3600
    ? `${Math.floor(s / 60)}:${two(s % 60)}`
    : `${Math.floor(s / 3600)}:${two(Math.floor(s / 60) % 60)}:${two(s % 60)}`;
}

export function count(number: number, one: string, many = `${one}s`): string {
  return `${number} ${number === 1 ? one : many}`;
}

/** `12 January`, for a day that is at most a year away. */
export function date(unixMs: number): string {
  return new Date(unixMs).toLocaleDateString("en-GB", { day: "numeric", month: "long" });
}

/** The heading above the finished videos of a day. */
export function day(unixMs: number, nowUnixMs: number): string {
  const midnight = new Date(nowUnixMs).setHours(0, 0, 0, 0);
  if (unixMs >= midnight) return "Earlier today";
  if (unixMs >= new Date(midnight).setDate(new Date(midnight).getDate() - 1)) return "Yesterday";
  const date = new Date(unixMs);
  const isThisYear = date.getFullYear() === new Date(nowUnixMs).getFullYear();
  return date.toLocaleDateString("en-GB", {
    day: "numeric",
    month: "long",
    ...(isThisYear ? {} : { year: "numeric" }),
  });
}
