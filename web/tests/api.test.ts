// The service against a real S3 server, without a browser.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { checksum, client } from "./support/api-client.ts";
import { hls, video } from "./support/fake-pipeline.ts";
import { buckets, FAKE_CLOCK, follow, stand, until } from "./support/harness.ts";
import { status } from "./support/cluster-status.ts";
import type { Cluster, Job, Token } from "../service/schema.ts";

const on = await stand();
after(() => on.stop());
const cookie = await on.user("anna");

const { ask, send } = client(on.url, cookie);

/** A job as S3 has it now. */
const listed = async (id: string): Promise<Job> => (await ask("GET", `/api/jobs/${id}`)).body;

test("a file that arrives in parts becomes a job, once", async () => {
  const begun = await ask("POST", "/api/uploads", {
    name: "🎬 Ørsted.mov",
    bytes: 9 * 1024 ** 2,
    recipe: "360p",
  });
  const { upload, part_bytes } = begun.body;
  const bytes = crypto.getRandomValues(new Uint8Array(65536));
  const first = Buffer.concat(Array(part_bytes / 65536).fill(bytes));
  const last = Buffer.concat(Array(16).fill(bytes));
  assert.equal(await send(upload, 2, last), 200);

  const early = await ask("POST", `/api/uploads/${upload}/complete`);
  assert.deepEqual([early.status, early.body.code], [409, "parts-missing"]);
  // One bit differs from what the browser read.
  const damaged = Buffer.from(first);
  damaged[77]! ^= 1;
  assert.equal(await send(upload, 1, damaged, checksum(first)), 400);
  assert.equal(await send(upload, 1, first), 200);
  assert.deepEqual((await ask("GET", `/api/uploads/${upload}`)).body.parts, [
    { number: 1, bytes: part_bytes },
    { number: 2, bytes: last.length },
  ]);

  const done = await ask("POST", `/api/uploads/${upload}/complete`);
  const again = await ask("POST", `/api/uploads/${upload}/complete`);
  assert.equal(done.status, 200);
  assert.deepEqual(again, done);
  const job = (await ask("GET", `/api/jobs/${done.body.job}`)).body as Job;
  assert.deepEqual(
    [job.state, job.file, job.recipe, job.bytes],
    ["uploaded", "🎬 Ørsted.mov", "360p", 9 * 1024 ** 2],
  );
  // A late repetition does not open the job again.
  await on.put(
    buckets.results,
    `jobs/${job.job}/closed.json`,
    '{"state":"failed","closed_unix_ms":1}',
  );
  await ask("POST", `/api/uploads/${upload}/complete`);
  const all = (await on.store.list(buckets.results, "")).map(({ key }) => key.split("/")[0]);
  assert.deepEqual(all, ["jobs", "jobs", "newest", "owners"]);
});

test("what cannot become a job is refused with a sentence", async () => {
  const cases = [
    [{ name: "a.mp4", bytes: 0, recipe: "web" }, "empty-file"],
    [{ name: "a.mp4", bytes: 51e9, recipe: "web" }, "too-large"],
    [{ name: "a.mp4", bytes: 1, recipe: "../x" }, "recipe-unknown"],
    [{ name: "", bytes: 1, recipe: "web" }, "bad-request"],
  ] as const;
  for (const [body, code] of cases) {
    const answer = await ask("POST", "/api/uploads", body);
    assert.equal(answer.body.code, code);
    assert.match(answer.body.error, /\.$|^name: /);
  }
});

test("an upload that was cancelled or never began is not found", async () => {
  const { upload } = (await ask("POST", "/api/uploads", { name: "a.mp4", bytes: 5, recipe: "web" }))
    .body;
  assert.equal((await ask("DELETE", `/api/uploads/${upload}`)).status, 200);
  assert.equal((await ask("GET", `/api/uploads/${upload}`)).status, 410);
  const foreign = Buffer.from(`somebody/${crypto.randomUUID()}/a.mp4\n123`).toString("base64url");
  for (const wrong of [foreign, "x", Buffer.from("anna/../x/a\n1").toString("base64url")]) {
    assert.equal(
      (await ask("POST", `/api/uploads/${wrong}/parts`, { number: 1, crc32: "AAAAAA==" })).status,
      404,
      wrong,
    );
  }
});

test("requests from another web site are refused", async () => {
  const body = { name: "a.mp4", bytes: 5, recipe: "web" };
  assert.equal(
    (await ask("POST", "/api/uploads", body, { "sec-fetch-site": "cross-site" })).status,
    403,
  );
  assert.equal(
    (await ask("POST", "/api/uploads", body, { origin: "http://elsewhere.example" })).status,
    403,
  );
  assert.equal((await ask("POST", "/api/uploads", body, { origin: on.url })).status, 200);
});

test("an open page gets the state, then every change", async () => {
  const clip = await video(on, "live.mp4", Date.now());
  const page = await follow(on.url, cookie);
  const job = () => page.jobs.get(clip.id);
  await until("the state", () => job()?.state === "uploaded");
  await clip.plan();
  await until("the plan", () => job()?.chunks === "0".repeat(24));
  await clip.transcode(3);
  await until("the segments", () => job()?.chunks?.startsWith("1110") && job()?.playable_s === 6);
  await clip.finish();
  await until("the end", () => job()?.state === "done");
  await on.put(buckets.cluster, "status.json", JSON.stringify(status(Date.now())));
  await until("the cluster", () => (page.last["cluster"] as Cluster | undefined)?.instances === 6);
  page.stop();
});

test("the preview has the segments that exist, and only while the job says so", async () => {
  const clip = await video(on, "early.mp4", Date.now(), "anna");
  const directory = `/api/jobs/${clip.id}/preview/`;
  const read = async (name: string) =>
    (await fetch(on.url + directory + name, { headers: { cookie } })).text();
  await clip.plan();
  assert.equal((await ask("GET", `${directory}preview.m3u8`)).status, 404);
  await clip.transcode(2);
  assert.match(await read("preview.m3u8"), /^video\.m3u8$/m);
  assert.match(await read("video.m3u8"), /\nvideo-1\.m4s\n$/);
  const segment = await fetch((await ask("GET", `${directory}video-1.m4s`)).body);
  assert.deepEqual([segment.status, segment.headers.get("content-type")], [200, "video/mp4"]);
  await on.put(buckets.results, `work/${clip.id}/out/huge.m3u8`, "#".repeat(5e6));
  for (const name of ["..%2Ftasks.json", "none.m3u8", "huge.m3u8"])
    assert.equal((await ask("GET", directory + name)).status, 404, name);
  const other = { cookie: await on.user("olaf") };
  for (const name of ["video.m3u8", "video-1.m4s"])
    assert.equal((await ask("GET", directory + name, undefined, other)).status, 404, name);
  await clip.transcode(24);
  await until("its end", async () => (await read("video.m3u8")).endsWith("#EXT-X-ENDLIST\n"));
  await clip.report({ progress: 0.1 });
  await until("it is gone", async () => (await ask("GET", `${directory}video.m3u8`)).status === 404);
});

test("results are displayed or saved as what they are", async () => {
  const clip = await video(on, "Ørsted.mov", Date.now());
  await clip.plan();
  await clip.finish();
  const shown = await ask("GET", `/api/jobs/${clip.id}/files/360p.mp4`);
  assert.equal(shown.status, 303);
  const file = await fetch(shown.body, { headers: { range: "bytes=0-99" } });
  assert.deepEqual(
    [file.status, file.headers.get("content-type"), file.headers.get("content-disposition")],
    [206, "video/mp4", "inline"],
  );
  const saved = await fetch(
    (await ask("GET", `/api/jobs/${clip.id}/files/360p.mp4?download`)).body,
  );
  assert.match(
    saved.headers.get("content-disposition") ?? "",
    /^attachment; .*%C3%98rsted%20360p\.mp4$/,
  );
  for (const name of ["../../jobs/x", "..%2F..%2Fjobs", "manifest.json"]) {
    assert.equal((await ask("GET", `/api/jobs/${clip.id}/files/${name}`)).status, 404, name);
  }
});

test("a failed job is tried again as a new one, an open one is cancelled", async () => {
  const clip = await video(on, "broken.mp4", Date.now(), "anna");
  assert.equal((await ask("POST", `/api/jobs/${clip.id}/retry`)).body.code, "job-open");
  assert.equal((await ask("POST", `/api/jobs/${clip.id}/cancel`)).status, 200);
  assert.ok((await listed(clip.id)).cancel_requested);
  await clip.fail("It is not a video.");
  assert.equal((await listed(clip.id)).state, "failed");
  assert.equal((await ask("POST", `/api/jobs/${clip.id}/cancel`)).body.code, "job-over");
  const fresh = (await ask("POST", `/api/jobs/${clip.id}/retry`)).body.job;
  assert.notEqual(fresh, clip.id);
  const job = (await ask("GET", `/api/jobs/${fresh}`)).body as Job;
  assert.deepEqual([job.state, job.file, job.recipe], ["uploaded", "broken.mp4", "web"]);
});

test("a deleted video leaves nothing behind", async () => {
  const clip = await video(on, "private.mp4", Date.now(), "anna");
  await clip.plan();
  await clip.transcode(1);
  assert.equal((await ask("DELETE", `/api/jobs/${clip.id}`)).body.code, "job-open");
  await clip.finish();
  assert.equal((await listed(clip.id)).state, "done");
  const page = await follow(on.url, cookie);
  await until("the page has it", () => page.jobs.has(clip.id));
  assert.equal((await ask("DELETE", `/api/jobs/${clip.id}`)).status, 200);
  await until("the page loses it", () => !page.jobs.has(clip.id));
  page.stop();
  assert.equal((await ask("GET", `/api/jobs/${clip.id}`)).status, 404);
  assert.deepEqual(await on.store.list(buckets.uploads, clip.key), []);
  assert.ok((await on.store.list(buckets.results, "")).every(({ key }) => !key.includes(clip.id)));
});

test("an old job does not delete or copy a new original with the same key", async () => {
  for (const isSameContent of [false, true]) {
    const clip = await video(on, "camera.mp4", Date.now(), "anna");
    await clip.fail("It is not a video.");
    const old = await on.s3.send(new GetObjectCommand({ Bucket: buckets.uploads, Key: clip.key }));
    const content = await old.Body!.transformToByteArray();
    const Metadata = { "vp-recipe": isSameContent ? "hls" : "web" };
    await on.put(buckets.uploads, clip.key, isSameContent ? content : "new", { Metadata });
    assert.equal((await ask("POST", `/api/jobs/${clip.id}/retry`)).body.code, "source-gone");
    assert.equal((await ask("DELETE", `/api/jobs/${clip.id}`)).status, 200);
    assert.ok(await on.store.head(buckets.uploads, clip.key));
  }
});

test("a worker's records choose no content type, directory, link or owner", async () => {
  const clip = await video(on, "evil.mp4", Date.now(), "anna");
  const write = (id: string, name: string, record: object) =>
    on.put(buckets.results, `jobs/${id}/${name}.json`, JSON.stringify(record));
  const types = { "a.vtt": "text/vtt", "a.mp4": "video/mp4", "a.html": "application/octet-stream" };
  const names = [...Object.keys(types), "../b.vtt"];
  const outputs = names.map((name) => ({ name, bytes: 8, sha256: "", content_type: "text/html" }));
  await write(clip.id, "closed", { state: "done", outputs });
  const files = `/api/jobs/${clip.id}/files/`;
  for (const [name, type] of Object.entries(types)) {
    await on.put(buckets.results, `results/${clip.id}/${name}`, "<script>");
    const answer = await fetch(on.url + files + name, { headers: { cookie } });
    assert.equal(answer.headers.get("content-type"), type);
  }
  assert.equal((await ask("GET", `${files}..%2Fb.vtt`)).body.code, "file-unknown");

  const key = `jobs/${clip.id}/submitted.json`;
  const submitted = JSON.parse((await on.store.read(buckets.results, key))!);
  await write(clip.id, "share", { ...submitted, secret: "known", expires_unix_ms: 9e12 });
  assert.equal((await ask("GET", `/api/shared/${clip.id}/known`)).status, 404);
  await write(clip.id, "submitted", { ...submitted, key: "mallory/1/evil.mp4" });
  assert.equal((await listed(clip.id)).owner, "anna");
});

test("a playlist names its files relative to itself, and only its media come from S3", async () => {
  const clip = await video(on, "keynote.mkv", Date.now(), "anna", hls());
  await clip.plan();
  await clip.finish();
  const path = `/api/jobs/${clip.id}/files/`;
  const master = await fetch(`${on.url}${path}hls.m3u8`, {
    headers: { cookie },
    redirect: "error",
  });
  assert.equal(master.headers.get("content-type"), "application/vnd.apple.mpegurl");
  assert.match(await master.text(), /^hls-360p\.m3u8$/m);
  assert.match(
    await (await fetch(`${on.url}${path}hls-360p.m3u8`, { headers: { cookie } })).text(),
    /URI="hls-360p\.m4s"/,
  );
  assert.equal((await ask("GET", `${path}hls-360p.m4s`)).status, 303);
  const saved = await fetch((await ask("GET", `${path}hls.m3u8?download`)).body);
  assert.match(saved.headers.get("content-disposition") ?? "", /^attachment/);
  const job = (await ask("GET", `/api/jobs/${clip.id}`)).body as Job;
  assert.deepEqual(
    Object.fromEntries(job.outputs.map(({ name, kind }) => [name, kind]))["hls.m3u8"],
    "hls",
  );
});

test("a shared video can be watched without signing in, until its owner stops it", async () => {
  const clip = await video(on, "wedding.mov", Date.now(), "anna");
  assert.equal(
    (await ask("POST", `/api/jobs/${clip.id}/share`, { days: 30 })).body.code,
    "job-open",
  );
  await clip.plan();
  await clip.finish();
  assert.equal((await listed(clip.id)).state, "done");
  const { share } = (await ask("POST", `/api/jobs/${clip.id}/share`, { days: 30 })).body as Job;
  const path = share!.path.replace("/watch/", "/api/shared/");
  const nobody = { cookie: "" };
  assert.equal((await ask("GET", path, undefined, nobody)).body.file, "wedding.mov");
  assert.equal(
    (await fetch((await ask("GET", `${path}/files/360p.mp4`, undefined, nobody)).body)).status,
    200,
  );
  assert.equal((await ask("GET", `${path}x`, undefined, nobody)).status, 404);
  assert.equal(
    (await ask("GET", `/api/shared/${clip.id}/undefined`, undefined, nobody)).status,
    404,
  );
  assert.equal((await ask("DELETE", `/api/jobs/${clip.id}/share`)).status, 200);
  assert.equal((await ask("GET", path, undefined, nobody)).status, 404);
  assert.equal((await ask("GET", `${path}/files/360p.mp4`, undefined, nobody)).status, 404);
});

test("the page has a strict policy, and the API describes itself", async () => {
  const page = await fetch(on.url);
  const policy = page.headers.get("content-security-policy") ?? "";
  assert.match(policy, /^default-src 'none'; script-src 'self'; /);
  assert.match(policy, new RegExp(`connect-src 'self' ${on.s3Url}`));
  assert.doesNotMatch(policy, /unsafe|\*/);
  const api = (await ask("GET", "/api/openapi.json")).body;
  assert.deepEqual(Object.keys(api.paths["/api/uploads/{upload}"]), ["get", "delete"]);
  assert.equal(
    api.paths["/api/uploads"].post.requestBody.content["application/json"].schema.properties.bytes
      .type,
    "integer",
  );
});

test("the first view is small", async () => {
  const html = await (await fetch(on.url)).text();
  const files = [...html.matchAll(/\/assets\/[\w.-]+\.(?:js|css)/g)].map(([path]) => path);
  assert.equal(files.length, 2);
  const sizes = await Promise.all(
    files.map(async (path) => Number((await fetch(on.url + path)).headers.get("content-length"))),
  );
  assert.ok(sizes.every((size) => size > 0) && sizes[0]! + sizes[1]! < 60_000, String(sizes));
});

test("a job record that is damaged does not hide the others", async () => {
  await on.put(buckets.results, "jobs/ffffffffffffffffffff/submitted.json", "{");
  const clip = await video(on, "fine.mp4", Date.now());
  assert.equal((await ask("GET", `/api/jobs/${clip.id}`)).body.file, "fine.mp4");
});

test("users see their own videos and those without an owner", async () => {
  const [own, other, shared] = [
    await video(on, "mine.mp4", 1, "anna"),
    await video(on, "theirs.mp4", 2, "bert"),
    await video(on, "ours.mp4", 3, "shared"),
  ];
  const bert = { cookie: await on.user("bert") };
  const seen = async (headers: Record<string, string>) =>
    (await ask("GET", "/api/jobs", undefined, headers)).body.jobs.map((job: Job) => job.job);
  await until("the list has them", async () => {
    const ids = await seen({});
    return ids.includes(own.id) && ids.includes(shared.id);
  });
  assert.deepEqual(
    (await seen({})).filter((id: string) => [own.id, other.id, shared.id].includes(id)),
    [shared.id, own.id],
  );
  assert.deepEqual(
    (await seen(bert)).filter((id: string) => [own.id, other.id, shared.id].includes(id)),
    [shared.id, other.id],
  );
  for (const path of ["", "/files/360p.mp4"])
    assert.equal(
      (await ask("GET", `/api/jobs/${own.id}${path}`, undefined, bert)).status,
      404,
      path,
    );
  assert.equal((await ask("POST", `/api/jobs/${own.id}/cancel`, undefined, bert)).status, 404);
});

test("a video above the quota is refused before its first byte", async () => {
  const dora = { cookie: await on.user("dora", 100e6) };
  const begin = (bytes: number) =>
    ask("POST", "/api/uploads", { name: "a.mp4", bytes, recipe: "web" }, dora);
  await video(on, "first.mp4", Date.now(), "dora");
  const refused = await begin(100e6);
  assert.equal((await begin(90e6)).status, 200);
  assert.deepEqual([refused.status, refused.body.code], [413, "over-quota"]);
  assert.match(
    refused.body.error,
    /^This video has 0\.1 GB, and 0\.1 GB of your 0\.1 GB are left\. Delete/,
  );
});

test("without a session, or with a changed one, nothing is answered", async () => {
  const wrong = [
    "",
    "vp=anna~9999999999999~AAAA",
    cookie.replace("anna", "bert"),
    `${cookie}x`,
    cookie.replace(/~\d+~/, "~9999999999999~"),
  ];
  for (const value of wrong) {
    for (const path of ["/api/jobs", "/api/events", "/api/recipes", "/api/cluster"]) {
      assert.equal(
        (await ask("GET", path, undefined, { cookie: value })).status,
        401,
        `${path} ${value}`,
      );
    }
  }
});

test("a script uses the API with a token, until the token is ended", async () => {
  const { id, token } = (await ask("POST", "/api/tokens", { name: "backup" })).body;
  // What a browser would add if another web site sent the request.
  const script = { cookie: "", authorization: `Bearer ${token}`, "sec-fetch-site": "cross-site" };
  const begin = (headers: Record<string, string>) =>
    ask("POST", "/api/uploads", { name: "a.mp4", bytes: 5, recipe: "web" }, headers);
  assert.equal((await begin(script)).status, 200);
  assert.equal((await ask("GET", "/api/me", undefined, script)).body.user, "anna");
  assert.equal((await ask("GET", "/api/tokens", undefined, script)).body.code, "token-not-enough");
  // A wrong token is not replaced by the cookie.
  for (const wrong of ["anna~x", token.replace("anna", "bert"), "../anna~x"]) {
    assert.equal((await begin({ authorization: `Bearer ${wrong}` })).status, 401, wrong);
  }
  assert.deepEqual(
    (await ask("GET", "/api/tokens")).body.map((one: Token) => [one.id, one.name]),
    [[id, "backup"]],
  );
  const kept = await on.store.list(buckets.cluster, "web/api-tokens/");
  assert.ok(kept.length && !kept.some(({ key }) => key.includes(token.split("~")[1])));
  assert.equal((await ask("DELETE", `/api/tokens/${id}`)).status, 200);
  assert.equal((await begin(script)).status, 401);
});

test("a video is deleted when its owner's time is over, and no other one", async () => {
  const day = 24 * 3600 * 1000;
  await on.user("emil");
  const [old, fresh] = [
    await video(on, "old.mp4", Date.now() - 8 * day, "emil"),
    await video(on, "fresh.mp4", Date.now() - 6 * day, "emil"),
  ];
  const open = await video(on, "open.mp4", Date.now() - 9 * day, "emil");
  const other = await video(on, "other.mp4", Date.now() - 99 * day, "anna");
  for (const clip of [old, fresh, other]) await clip.finish();
  const user = JSON.parse((await on.store.read(buckets.cluster, "web/users/emil.json"))!);
  await on.put(buckets.cluster, "web/users/emil.json", JSON.stringify({ ...user, keep_days: 7 }));
  await on.parts().deleteExpired();
  const left = new Set(
    (await on.store.list(buckets.results, "jobs/")).map(({ key }) => key.split("/")[1]),
  );
  assert.deepEqual(
    [old, fresh, open, other].map(({ id }) => left.has(id)),
    [false, true, true, true],
  );
  assert.equal(await on.store.head(buckets.uploads, old.key), undefined);
});

test("a token signs in one visitor", async () => {
  const give = (token: string, expires_unix_ms: number) =>
    on.put(
      buckets.cluster,
      `web/tokens/${createHash("sha256").update(token).digest("hex")}.json`,
      JSON.stringify({ user: "anna", expires_unix_ms }),
    );
  await give("good", Date.now() + 3600_000);
  await give("old", Date.now() - 1);
  const answers = await Promise.all(
    ["good", "good", "old", "none"].map((token) => ask("POST", "/api/session", { token })),
  );
  assert.deepEqual(answers.map(({ status }) => status).sort(), [200, 403, 403, 403]);
});

test("a service that stops tells the load balancer, and still answers requests", async () => {
  await on.restart(FAKE_CLOCK);
  on.signal("SIGTERM");
  await until("it is not ready", async () => (await fetch(`${on.url}/readyz`)).status === 503);
  await on.advanceClock(1500);
  assert.notEqual(await on.user("late"), "");
  await on.restart();
});
