// Rules without I/O.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { crc32 as nodeCrc32 } from "node:zlib";
import { test } from "node:test";
import { scaling, status } from "./support/cluster-status.ts";
import { downloadName } from "../service/actions.ts";
import { changesOf } from "../service/cluster-changes.ts";
import { clusterOf } from "../service/cluster.ts";
import { encodedName, fileName, isOwner, jobId, keyName, ownerOf } from "../service/ids.ts";
import { jobOf } from "../service/job.ts";
import { Limiter } from "../service/limiter.ts";
import { markersOf } from "../service/markers.ts";
import { isAdmitted } from "../service/oidc.ts";
import { cut } from "../service/preview.ts";
import { attachment } from "../service/s3.ts";
import { readSettings } from "../service/settings.ts";
import { MAX_UPLOAD_GB } from "../service/upload-limit.ts";
import { partBytes } from "../service/uploads.ts";
import { isPrivate } from "../service/webhook.ts";
import { day, position, size, span } from "../client/format.ts";

const UUID = "0b6e5f00-1234-4abc-8def-0123456789ab";

test("a job id is the one that the pipeline computes", () => {
  // The same example as in pipeline/jobs/src/ids.rs.
  assert.equal(jobId("up", "a.mp4", "abc", { recipe: "default" }), "2656fe45f6c897d66411");
});

test("the owner is the first part of the key, and keys without one are shared", () => {
  // The same examples as in pipeline/jobs/src/keys.rs.
  const cases = {
    "ada/1/clip.mp4": "ada",
    "ada/clip.mp4": "ada",
    "clip.mp4": "shared",
    "/clip.mp4": "shared",
    "": "shared",
  };
  for (const [key, owner] of Object.entries(cases)) assert.equal(ownerOf(key), owner, key);
  for (const name of ["ada", "ada.l-1_x"]) assert.ok(isOwner(name), name);
  for (const name of ["", "..", "a/b", "a b", "ä", "a.", "x".repeat(65)])
    assert.ok(!isOwner(name), name);
});

test("any file name becomes a key without surprises, and comes back as it was", () => {
  const cases = [
    ["clip.mp4", "clip.mp4"],
    ["../../etc/passwd", ".._.._etc_passwd"],
    ["🎬 Ørsted (1).mov", "___rsted__1_.mov"],
    ["..", "video"],
    ["x".repeat(300) + ".mp4", "x".repeat(146) + ".mp4"],
  ] as const;
  for (const [name, key] of cases) {
    assert.equal(keyName(name), key);
    assert.equal(fileName(`anna/${UUID}/${key}`, { "vp-name": encodedName(name) }), name);
    assert.match(encodedName(name), /^[A-Za-z0-9._%-]+$/);
  }
  assert.equal(fileName("directory/a_b.mp4", {}), "a_b.mp4");
  assert.equal(fileName("x", { "vp-name": "100%.mp4" }), "100%.mp4");
});

test("a file of any size has at most 10,000 parts of at least 5 MiB", () => {
  for (const bytes of [1, 8 * 1024 ** 2, 5e9, 84e9, 200e9]) {
    const part = partBytes(bytes);
    assert.ok(part >= 5 * 1024 ** 2 && Math.ceil(bytes / part) <= 10_000, `${bytes}: ${part}`);
  }
  assert.equal(partBytes(5e9), 8 * 1024 ** 2);
});

test("the largest upload leaves half of a worker's disk free", () => {
  const template = readFileSync(new URL("../../deploy/cluster.yaml", import.meta.url), "utf8");
  const diskGib = /WorkersTemplate:.*?VolumeSize: (\d+)/s.exec(template)?.[1];
  assert.ok(2 * MAX_UPLOAD_GB <= Number(diskGib), diskGib);
});

const job = "2656fe45f6c897d66411";
const upload = { bucket: "b", key: "ada/clip.mp4", etag: "e", size: 3, recipe: "web" };
const submitted = { ...upload, job, submitted_unix_ms: 5 };

test("the markers of a job are the ones that the pipeline writes", () => {
  assert.deepEqual(markersOf(submitted), [
    `open/${job}`,
    `newest/9999999999994-${job}`,
    `owners/ada/9999999999994-${job}-3`,
  ]);
  assert.equal(markersOf({ ...submitted, key: "../clip.mp4" }).length, 2);
});

test("an output keeps a kind that this version does not know, and the size of its parts", () => {
  const output = { name: "a.gif", bytes: 9, sha256: "00", part_bytes: 5, content_type: "t" };
  const input = { object: upload, block_bytes: 1, block_sha256: [] };
  const plan = { job, owner: "ada", input, spec: {} };
  const { state, outputs } = jobOf({
    submitted,
    plan: { ...plan, outputs: [{ kind: "animation", name: "a.gif" }] },
    result: { job, generation: 1, state: "done", outputs: [{ ...output, key: "k" }] },
    metadata: {},
    closed: undefined,
    cancelRequested: false,
    share: undefined,
  });
  assert.equal(state, "closing");
  assert.deepEqual(outputs, [{ ...output, kind: "animation", language: null }]);
});

test("a playlist is cut to the segments that exist, and names only its own directory", () => {
  const whole =
    '#EXTM3U\n#EXT-X-MAP:URI="v.mp4"\n#EXTINF:1.99,\na\n#EXTINF:4,\nb\n#EXT-X-ENDLIST\n';
  assert.match(cut(whole, 2)!, /\na\n$/);
  assert.match(cut(whole, 2.1)!, /\nb\n#EXT-X-ENDLIST\n$/);
  for (const name of ["../x", "..", "//host/x", "http:x"]) {
    assert.equal(cut(whole.replace("v.mp4", name), 9), undefined, name);
    assert.equal(cut(whole.replace("\nb", `\n${name}`), 9), undefined, name);
  }
});

test("a download keeps the name of the video in every alphabet", () => {
  assert.equal(downloadName("Ferien.mov", "360p.mp4"), "Ferien 360p.mp4");
  assert.equal(
    attachment('a"b\r\n;ü.mp4'),
    `attachment; filename="a_b____.mp4"; filename*=UTF-8''a%22b%0D%0A%3B%C3%BC.mp4`,
  );
});

test("numbers read as people write them", () => {
  assert.deepEqual([0, 999, 2.14e9, 96.4e6, 3.4e3].map(size), [
    "0\u00a0bytes",
    "999\u00a0bytes",
    "2.1\u00a0GB",
    "96\u00a0MB",
    "3.4\u00a0kB",
  ]);
  assert.deepEqual(
    [0.2, 40, 72, 60, 2520, 3900].map((s) => span(s).replaceAll("\u00a0", " ")),
    ["1 s", "40 s", "1 min 12 s", "1 min", "42 min", "1 h 5 min"],
  );
  assert.deepEqual([42, 3723].map(position), ["0:42", "1:02:03"]);
  const noon = new Date(2026, 2, 1, 12).getTime();
  const hours = (count: number) => noon - count * 3_600_000;
  assert.deepEqual(
    [hours(1), hours(13), hours(50), hours(24 * 100)].map((at) => day(at, noon)),
    ["Earlier today", "Yesterday", "27 February", "21 November 2025"],
  );
});

test("the page's checksum is the one that S3 computes", async () => {
  Object.assign(globalThis, { document: { hidden: true } });
  const { crc32 } = await import("../client/crc32.ts");
  const bytes = crypto.getRandomValues(new Uint8Array(60_000));
  const wanted = Buffer.alloc(4);
  wanted.writeUInt32BE(nodeCrc32(bytes));
  assert.equal(await crc32(bytes), wanted.toString("base64"));
});

test("who calls too often has to wait, and nobody else", () => {
  const limiter = new Limiter(2, 0.001);
  limiter.take("a");
  limiter.take("a");
  assert.throws(() => limiter.take("a"), { status: 429, retryAfterS: 1000 });
  limiter.take("b");
  limiter.giveBack("a");
  limiter.take("a");
});

test("private addresses are known in every form", () => {
  for (const address of [
    "127.0.0.1",
    "10.1.2.3",
    "169.254.1.1",
    "192.168.1.1",
    "::1",
    "fe80::1",
    "::ffff:10.0.0.1",
    "fd00::1",
  ]) {
    assert.ok(isPrivate(address), address);
  }
  for (const address of ["93.184.215.14", "2606:4700::1111"])
    assert.ok(!isPrivate(address), address);
});

test("missing settings are named all at once, with what to do", () => {
  assert.throws(
    () => readSettings({}),
    /VP_UPLOADS_BUCKET, VP_RESULTS_BUCKET, VP_CLUSTER_BUCKET, VP_RECIPES.*vpctl dev env/,
  );
  assert.throws(() => readSettings({ VP_WEB_LISTEN: "8080" }), /ADDRESS:PORT/);
  assert.throws(() => readSettings({ VP_WEB_PROXIES: "10.0.0.1" }), /expected networks/);
});

test("OpenID admits a group or a verified domain, and nobody without such a setting", () => {
  const settings = { groups: ["video"], groups_claim: "roles", domains: ["example.org"] };
  const cases = [
    [{ roles: ["staff", "video"] }, true],
    [{ roles: "video" }, true],
    [{ roles: "video-guests", groups: ["video"] }, false],
    [{ email: "ada@Example.org", email_verified: true }, true],
    [{ email: "ada@example.org", email_verified: "false" }, false],
    [{ email: "ada@example.org" }, false],
    [{ email: "ada@not-example.org", email_verified: true }, false],
    [{ email: "ada@example.org.test", email_verified: true }, false],
  ] as const;
  for (const [claims, wanted] of cases) {
    assert.equal(isAdmitted(settings, claims), wanted, JSON.stringify(claims));
    assert.ok(!isAdmitted({ ...settings, groups: [], domains: [] }, claims));
  }
});

test("events of the cluster become sentences with durations, newest first", () => {
  const { changes } = clusterOf(status(1e12), 1e12);
  assert.deepEqual(
    changes.map(({ subject, text }) => `${subject} ${text}`),
    [
      "kubernetes moved away from i-07c41 in 33\u00a0s.",
      "kafka-2 moved from i-07c41 to i-0f1a7 with its disk in 24\u00a0s.",
      "i-07c41 failed. Detected in 4.1\u00a0s. Replaced by i-0f1a7 after 14\u00a0s.",
      "redis-1 is moving away from i-07c41.",
      "coordinator 2 became the leader.",
    ],
  );
});

test("Kubernetes is still moving while one of its parts is", () => {
  const { events, nodes, ...rest } = status(1e12);
  const away = nodes.map((node) => ({ ...node, slots: [] }));
  const { changes } = clusterOf({ ...rest, nodes: away, events: events.slice(0, -1) }, 1e12);
  const texts = changes.filter(({ subject }) => subject === "kubernetes").map(({ text }) => text);
  assert.deepEqual(texts, ["is moving away from i-07c41."]);
});

test("a slot that moves on demand, hangs or is removed", () => {
  const events = [
    { unix_ms: 1000, subject: "web-1", event: { kind: "slot_releasing" } },
    { unix_ms: 1500, subject: "web-1", event: { kind: "slot_released", node: "i-aaaaaaaa" } },
    {
      unix_ms: 3000,
      subject: "web-1",
      event: { kind: "slot_healthy", node: "i-bbbbbbbb", new_disk: true },
    },
    { unix_ms: 4000, subject: "kafka-4", event: { kind: "slot_released", node: "i-aaaaaaaa" } },
    { unix_ms: 4001, subject: "kafka-4", event: { kind: "slot_removed" } },
    { unix_ms: 5000, subject: "driver-1", event: { kind: "slot_hung", node: "i-aaaaaaaa" } },
    { unix_ms: 6000, subject: "redis-1", event: { kind: "slot_unassigned", node: "i-aaaaaaaa" } },
  ];
  const changes = changesOf(events, new Map([["redis-1", "i-cccccccc"]]));
  assert.deepEqual(
    changes.map(({ subject, text }) => `${subject} ${text}`),
    [
      "redis-1 moved from i-aaaaa to i-ccccc.",
      "driver-1 did not respond and was restarted.",
      "web-1 moved from i-aaaaa to i-bbbbb in 2.0\u00a0s.",
    ],
  );
});

test("a worker that leaves is no failure, and its slot does not move", () => {
  const { zones, changes, workers } = clusterOf(scaling(1e12), 1e12);
  assert.deepEqual(workers, { ready: 2, unhealthy: 1, booting: 2, leaving: 1, min: 1, max: 8 });
  const shown = zones.flatMap((zone) => zone.instances).filter(({ name }) => /^i-0e/.test(name));
  assert.deepEqual(
    shown.map(({ state }) => state),
    ["running", "running", "leaving"],
  );
  assert.deepEqual(
    changes.map(({ subject, text }) => `${subject} ${text}`),
    [
      "workers scaled out from 2 to 5 instances.",
      "workers scaled in from 4 to 2 instances.",
      "workers scaled out from 1 to 4 instances.",
      "coordinator 2 became the leader.",
    ],
  );
});

test("a resize and a spot notice are changes, and an added worker replaces nobody", () => {
  const launch = (instance_type: string) => ({ instance_type, image: "ami-1" });
  const happened = [
    ["i-aaaaaaaa", { kind: "node_fenced" }],
    ["workers", { kind: "group_scaled", from: 0, to: 2 }],
    ["i-bbbbbbbb", { kind: "node_joined" }],
    ["i-cccccccc", { kind: "node_joined" }],
    ["i-bbbbbbbb", { kind: "node_leaving", why: "spot" }],
    ["i-bbbbbbbb", { kind: "node_lost", silent_ms: 4000 }],
    ["core", { kind: "resize_started", from: launch("t3.small"), to: launch("t3.large") }],
    ["core", { kind: "resize_finished" }],
  ] as const;
  const events = happened.map(([subject, event], at) => ({ unix_ms: 1000 * at, subject, event }));
  const changes = changesOf(events, new Map(), new Set(), new Set(["i-cccccccc"]));
  assert.deepEqual(
    changes.map(({ subject, text }) => `${subject} ${text}`),
    [
      "core finished changing: all instances are replaced.",
      "core began to change to t3.large, one instance at a time.",
      "i-bbbbb leaves, because AWS takes the spot instance back.",
      "workers scaled out from 0 to 2 instances.",
      "i-aaaaa was terminated. Replaced by i-ccccc after 3.0\u00a0s.",
    ],
  );
});

test("failed instances are not counted, and of a large zone only 40 are listed", () => {
  const now = 1e12;
  assert.equal(clusterOf(status(now), now).instances, 6);
  assert.equal(clusterOf(status(now), now + 60_000).is_current, false);
  const nodes = status(now, 15_000)
    .nodes.filter(({ zone }) => zone === "us-east-1a")
    .slice(1);
  const zone = clusterOf({ ...status(now), nodes }, now).zones[0];
  assert.deepEqual([zone?.instances.length, zone?.more], [40, 4961]);
  const large = status(now, 200);
  const first = clusterOf({ ...large, nodes: large.nodes.toReversed() }, now).zones[0];
  assert.equal(first?.instances[1]?.name, "i-0a46b", "workers do not displace the other nodes");
});
