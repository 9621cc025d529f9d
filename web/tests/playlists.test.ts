// The playlists of streams, which must follow RFC 8216 from one version to the next.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import * as rows from "../service/content/rows.ts";
import { parseCursor } from "../service/content/stream-content.ts";
import { EMPTY_SERIES, formatNumber, Parts } from "../service/live/archive.ts";
import type { LocatedPart } from "../service/live/archive.ts";
import {
  buildArchivePlaylists,
  buildLivePlaylist,
  findLiveKey,
  isPlayable,
  parseArchivedName,
} from "../service/live/playlists.ts";
import { Windows } from "../service/live/window.ts";
import { keys } from "../service/storage/records.ts";
import type {
  ArchivedTrack,
  JobResult,
  PlannedBroadcast,
  Segment,
  WindowSegment,
} from "../service/storage/records.ts";
import type { Store } from "../service/storage/s3.ts";
import { buildSegment } from "./support/fake-broadcast.ts";

const JOB = "a".repeat(20);
const VARIANTS = [
  { width: 160, height: 90, max_kbps: 200 },
  { width: 80, height: 44, max_kbps: 100 },
];

let clockMs = 0;
performance.now = () => clockMs;

function createStore() {
  const objects = new Map<string, Buffer | string>();
  const reads: string[] = [];
  const store = {
    read: async (_: string, key: string) => objects.get(key)?.toString(),
    readRange: async (_: string, key: string, start: number, length: number) => {
      reads.push(key);
      return (objects.get(key) as Buffer | undefined)?.subarray(start, start + length);
    },
  };
  return { objects, reads, store: store as Store };
}

/** Parses a media playlist into what a player remembers about each segment. */
function parse(text: string) {
  const readTag = (name: string) =>
    Number(new RegExp(`#EXT-X-${name}:(\\d+)`).exec(text)?.[1] ?? 0);
  const first = readTag("MEDIA-SEQUENCE");
  let timeline = readTag("DISCONTINUITY-SEQUENCE");
  let map = "";
  const entries = text
    .split(/(?<=\.m4s\n)/)
    .filter((lines) => lines.includes("#EXTINF"))
    .map((lines) => {
      timeline += lines.match(/#EXT-X-DISCONTINUITY\n/g)?.length ?? 0;
      map = /#EXT-X-MAP:(.*)/.exec(lines)?.[1] ?? map;
      const isGap = lines.includes("#EXT-X-GAP\n");
      const durationS = Number(/#EXTINF:(.*),/.exec(lines)![1]);
      const range = /#EXT-X-BYTERANGE:(.*)/.exec(lines)?.[1];
      const uri = lines.trimEnd().split("\n").at(-1)!;
      return { uri, durationS, range, timeline, isGap, map: isGap ? "" : map };
    });
  return {
    first,
    entries,
    targetS: readTag("TARGETDURATION"),
    hasEnded: text.endsWith("#EXT-X-ENDLIST\n"),
  };
}
type Playlist = ReturnType<typeof parse>;

function checkSuccession(previous: Playlist | undefined, next: Playlist): void {
  for (const [index, entry] of next.entries.entries()) {
    assert.ok(Math.round(entry.durationS) <= next.targetS, "4.3.3.1: the target is not exceeded");
    assert.ok(entry.isGap || entry.map, "3.3: a segment has an initialization segment");
    const earlier = next.entries.slice(0, index).findLast(({ isGap }) => !isGap);
    const isSameFormat =
      entry.isGap || earlier?.timeline !== entry.timeline || earlier.map === entry.map;
    assert.ok(isSameFormat, "4.3.2.3: another format needs a discontinuity");
  }
  if (!previous) return;

  assert.equal(next.targetS, previous.targetS, "6.2.1: the target duration never changes");
  if (previous.hasEnded) assert.deepEqual(next, previous, "6.2.1: nothing follows the end");
  assert.ok(next.first >= previous.first, "6.2.2: the media sequence never decreases");
  const kept = previous.entries.slice(next.first - previous.first);
  assert.deepEqual(next.entries.slice(0, kept.length), kept, "6.2.1, 6.2.2: no entry changes");
  const totalS = next.entries.reduce((sum, { durationS }) => sum + durationS, 0);
  assert.ok(!next.first || totalS >= 3 * next.targetS, "6.2.2: three target durations stay");
}

/** Every `read` checks each media playlist against its previous version. */
function createBroadcast(fields: Partial<PlannedBroadcast> = {}) {
  const { objects, reads, store } = createStore();
  const input = { stream: "s", renditions: 3, target_s: 4, variants: VARIANTS, ...fields };
  const listed: WindowSegment[] = [];
  const latest = new Map<string, Playlist>();
  let windows = new Windows(store, "");

  return {
    objects,
    reads,
    restart: () => (windows = new Windows(store, "")),
    store: (fields: Partial<Segment> & { number: number }, kinds = ["video", "audio"]) => {
      const tracks = kinds.map((kind) => [
        kind,
        [Buffer.from(kind), Buffer.alloc(kind === "video" ? 1000 : 100)],
      ]);
      const { object } = buildSegment(fields, Object.fromEntries(tracks));
      objects.set(keys.segment(JOB, formatNumber(fields.number)), object);
    },
    list: (entry: WindowSegment) => {
      listed.push(entry);
      const segments = listed.slice(-30);
      const live = {
        first: listed.length - segments.length,
        segments,
        dropped_renditions: 0,
        notes: [],
      };
      objects.set(keys.window(JOB), JSON.stringify(live));
    },
    read: async (claim: Partial<JobResult> = {}) => {
      clockMs += 2000;
      const window = await windows.read(JOB, input, {
        job: JOB,
        state: "processing",
        generation: 1,
        ...claim,
      });
      const playlists: Record<string, Playlist | undefined> = {};
      for (const rendition of ["v0", "v1", "v2", "v3", "a0"]) {
        const text = buildLivePlaylist(`live-${rendition}.m3u8`, window);
        if (!text) continue;
        playlists[rendition] = parse(text);
        checkSuccession(latest.get(rendition), playlists[rendition]);
        latest.set(rendition, playlists[rendition]);
      }
      return { window, playlists, master: buildLivePlaylist("live.m3u8", window) ?? "" };
    },
  };
}

const listGaps = (playlist?: Playlist) =>
  playlist!.entries.flatMap(({ isGap }, index) => (isGap ? [playlist!.first + index] : []));

for (const hides_original of [false, true]) {
  test(`successive playlists agree${hides_original ? ", with a transform" : ""}`, async () => {
    const { objects, store, list, read, restart } = createBroadcast({ hides_original });
    for (let number = 0; number < 80; number++) {
      // A long GOP fills segments up to the target duration, and a format can end one early.
      const duration_s = [2, 4.4, 4.4, 0.3, 2][number % 5]!;
      const format = [10, 11, 44, 60].filter((first) => first <= number).length;
      const kinds = number < 3 ? ["video"] : number === 55 ? ["audio"] : ["video", "audio"];
      const isSkipped = number === 55 || number % 13 === 8;
      if (!hides_original || !isSkipped) store({ number, duration_s, format }, kinds);
      if (number === 65) objects.set(keys.segment(JOB, formatNumber(number)), Buffer.from("{\n"));
      await read();

      list({
        video_s: duration_s,
        format,
        first_rendition: isSkipped ? null : number === 70 ? 2 : 1,
      });
      const { playlists } = await read();
      assert.equal(
        "v2" in playlists,
        number === 55 && !hides_original ? true : !isSkipped && !(hides_original && number === 65),
        `${number}`,
      );
      if (hides_original && isSkipped) store({ number, duration_s, format }, kinds);
      if (number % 7 === 0) restart();
    }

    store({ number: 80, duration_s: 0, format: 4 }, []);
    list({ video_s: 0, format: 4 });
    const { playlists } = await read();
    assert.deepEqual(
      Object.values(playlists).map((playlist) => playlist!.hasEnded),
      [true, true, true, true],
    );
    assert.deepEqual([playlists.v0!.first, playlists.v0!.entries.length], [51, 29]);
    assert.deepEqual(
      [playlists.v0!.entries[0]!.timeline, playlists.a0!.entries.at(-1)!.timeline],
      [3, 4],
    );
    assert.deepEqual(listGaps(playlists.v0), hides_original ? [55, 60, 65, 73] : [55, 65]);
    assert.deepEqual(listGaps(playlists.a0), hides_original ? [55, 60, 65, 73] : [65]);
    assert.deepEqual(
      listGaps(playlists.v1),
      hides_original ? [55, 60, 65, 70, 73] : [55, 60, 70, 73],
    );

    objects.delete(keys.window(JOB));
    const closed = await read({ state: "done" });
    assert.deepEqual(closed.playlists, playlists);
    assert.doesNotMatch(closed.master, /live-v1/);
  });
}

test("the master offers what can be played now", async () => {
  const { store, list, read } = createBroadcast();
  const listOffered = async () => (await read()).master.match(/(?<=^live-)v\d/gm)?.join();
  store({ number: 0, has_closed_captions: true });
  assert.equal(await listOffered(), "v0");
  list({ video_s: 2, first_rendition: 2 });
  assert.deepEqual((await read()).master.split("\n").slice(2), [
    '#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="audio",NAME="Audio",DEFAULT=YES,AUTOSELECT=YES,' +
      'URI="live-a0.m3u8"',
    '#EXT-X-MEDIA:TYPE=CLOSED-CAPTIONS,GROUP-ID="cc",NAME="Closed captions",AUTOSELECT=YES,' +
      'INSTREAM-ID="CC1"',
    '#EXT-X-STREAM-INF:BANDWIDTH=4400,CODECS="avc1.42c01e,mp4a.40.2",RESOLUTION=320x180,' +
      'AUDIO="audio",CLOSED-CAPTIONS="cc"',
    "live-v0.m3u8",
    '#EXT-X-STREAM-INF:BANDWIDTH=100400,CODECS="avc1.640028,mp4a.40.2",RESOLUTION=80x44,' +
      'AUDIO="audio",CLOSED-CAPTIONS="cc"',
    "live-v2.m3u8",
    "",
  ]);

  store({ number: 1, format: 1, is_playable: false, video: { codec: null } as never }, ["video"]);
  assert.deepEqual(Object.keys((await read()).playlists), ["v2"]);
  // The driver has stopped.
  for (let number = 2; number < 8; number++) {
    store({ number, format: 1, is_playable: false, video: { codec: null } as never }, ["video"]);
  }
  const variant = "#EXT-X-STREAM-INF:BANDWIDTH=4000,RESOLUTION=320x180,CLOSED-CAPTIONS=NONE";
  assert.deepEqual((await read()).master.split("\n").slice(2), [variant, "live-v0.m3u8", ""]);
});

test("video that browsers cannot play is announced once a rendition of it exists", async () => {
  const { store, list, read } = createBroadcast();
  store({ number: 0, is_playable: false });
  assert.equal(isPlayable((await read()).window), false);
  list({ video_s: 2, first_rendition: 1 });
  assert.equal(isPlayable((await read()).window), true);
});

test("the window is found far behind the claim, and older video is out of reach", async () => {
  const { store, read, reads } = createBroadcast();
  for (let number = 100; number < 5000; number++) store({ number });
  const archive = { video: { ...EMPTY_SERIES, segment: 100 }, rows: EMPTY_SERIES };
  const { window, playlists } = await read({ archive });
  assert.equal(playlists.v0!.first, 4970);
  assert.ok(reads.length < 60, `${reads.length} reads`);

  assert.equal(findLiveKey("live-4940.m4s", window), keys.segment(JOB, "000004940"));
  for (const name of ["live-4900.m4s", "live-v1-4900.m4s", "live-5000.m4s", "rows.jsonl.4999"]) {
    assert.equal(findLiveKey(name, window), undefined, name);
  }
});

test("a forged record is a gap, and a transform ends without its window", async () => {
  const { objects, store, read } = createBroadcast({ hides_original: true });
  const forgeries = [{ codec: '"\nhttp://elsewhere/' }, { init_bytes: 1e9 }, { offset: -9 }];
  store({ number: 0 });
  forgeries.forEach((video, index) => store({ number: index + 1, video: video as never }));
  objects.set(keys.segment(JOB, formatNumber(4)), objects.get(keys.segment(JOB, formatNumber(0)))!);
  store({ number: 5, duration_s: 99 });
  assert.equal((await read()).master, "", "only the driver lists the segments of a transform");

  const { playlists } = await read({ state: "done" });
  assert.deepEqual([listGaps(playlists.v0), playlists.v0!.hasEnded], [[1, 2, 3, 4], true]);
});

/** Each part has three segments of 2 s. Those with these numbers begin with a keyframe. */
function createPart(
  number: number,
  keyframes: number[],
  fields: Partial<LocatedPart> = {},
): LocatedPart {
  const locate = (part: number) => ({ ...EMPTY_SERIES, part, unix_ms: 6000 * part });
  const createTrack = (codec: string, offset: number, bytes: number): ArchivedTrack => ({
    codec,
    init_bytes: 10,
    segments: [0, 1, 2].map((index) => {
      const place = {
        number: 3 * number + index,
        offset,
        is_independent: keyframes.includes(3 * number + index),
      };
      return { unix_ms: 2000 * place.number, duration_s: 2, bytes, place };
    }),
  });
  const tracks = {
    video: createTrack("hvc1.1", 50, 1000),
    audio: createTrack("mp4a.40.2", 1060, 100),
  };
  const bounds = { start: locate(number), end: locate(number + 1), start_unix_ms: 6000 * number };
  return { job: JOB, stem: formatNumber(number), format: 0, ...bounds, ...tracks, ...fields };
}

function storeParts(stored: LocatedPart[], end: number) {
  const { objects, store } = createStore();
  for (const part of stored)
    objects.set(keys.archive_part(JOB, "video", part.stem), JSON.stringify(part));
  const archive = { job: JOB, series: "video", end: createPart(end, []).start } as const;
  return { parts: new Parts(store, ""), archive };
}

test("the archive begins with keyframes, and its tracks stay in step", async () => {
  const keyframes = [0, 2, 6, 13];
  const shortOfAudio = createPart(1, keyframes);
  shortOfAudio.audio!.segments.shift();
  const silent = createPart(2, keyframes, { format: 1, audio: null });
  const stored = [
    createPart(0, keyframes),
    shortOfAudio,
    silent,
    createPart(4, keyframes, { format: 1 }),
  ];
  const { parts, archive } = storeParts(stored, 1);
  const interval = { from_unix_ms: 9000, to_unix_ms: 27_000 };
  const playlists = buildArchivePlaylists(
    await parts.list(await parts.extend(archive), interval),
    interval,
  )!;

  const [video, audio] = ["video.m3u8", "audio.m3u8"].map((name) => parse(playlists.get(name)!));
  for (const playlist of [video!, audio!]) {
    checkSuccession(undefined, {
      ...playlist,
      entries: playlist.entries.map((entry) => ({ ...entry, map: "any" })),
    });
    const places = playlist.entries.map(({ uri, timeline }) => `${uri.split(".")[1]}/${timeline}`);
    assert.equal(places.join(" "), "2/0 3/0 4/0 5/0 6/1 7/1 8/1 13/2");
  }
  assert.match(playlists.get("video.m3u8")!, /TIME-OFFSET=5.000/);
  assert.deepEqual([listGaps(video), listGaps(audio)], [[], [1, 4, 5, 6]]);
  assert.partialDeepStrictEqual(audio!.entries[2], {
    range: "100@1060",
    map: `URI="${JOB}.4.m4s",BYTERANGE="10@1050"`,
  });
  assert.match(playlists.get("archive.m3u8")!, /BANDWIDTH=4400,CODECS="hvc1.1,mp4a.40.2",AUDIO/);
  assert.doesNotMatch(
    buildArchivePlaylists([silent], interval)!.get("archive.m3u8")!,
    /AUDIO|mp4a/,
  );
});

test("a track of format version 0 is one file, whose audio can be longer", () => {
  const part = createPart(1, []);
  for (const track of [part.video!, part.audio!]) {
    delete track.codec;
    for (const segment of track.segments) delete segment.place;
  }
  part.video!.segments.pop();
  const playlists = buildArchivePlaylists([part], { from_unix_ms: 8500, to_unix_ms: 20_000 })!;

  const listRanges = (name: string) =>
    parse(playlists.get(name)!).entries.map(({ range }) => range);
  assert.deepEqual(
    [listRanges("video.m3u8"), listRanges("audio.m3u8")],
    [["1000@1010"], ["100@110", "100@210"]],
  );
  const { uri, map } = parse(playlists.get("video.m3u8")!).entries[0]!;
  assert.equal(map, `URI="${uri}",BYTERANGE="10@0"`);
  assert.equal(parseArchivedName(uri)?.key, keys.archived_video(JOB, "000000001.v0.m4s"));
  assert.doesNotMatch(playlists.get("archive.m3u8")!, /CODECS/);
});

const cases = JSON.parse(
  readFileSync(new URL("../../tests/cases/archive.json", import.meta.url), "utf8"),
);

test("parts are found as in Rust", async () => {
  for (const { case: name, stored, end, first_wanted, found } of cases.parts) {
    const { parts, archive } = storeParts(
      stored.map((number: number) => createPart(number, [])),
      end,
    );
    const part = await parts.find(archive, (end) => end.part <= first_wanted);
    assert.equal(part?.start.part ?? null, found, name);
  }
});

test("cursors are parsed as in Rust", () => {
  for (const { text, ...expected } of cases.cursors) {
    const read = () => {
      const { job = null, after = "0", sinceUnixMs } = parseCursor(text);
      return { job, position: rows.parseCursor(after).position, since_unix_ms: sinceUnixMs };
    };
    if (expected.is_refused) assert.throws(read, { code: "bad-request" }, text);
    else assert.deepEqual(read(), expected, text);
  }
});
