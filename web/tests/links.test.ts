// The life of a share link. access.test.ts shows what one cannot reach.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { keys } from "../service/storage/records.ts";
import type { Job, Link, LinkPage } from "../service/model/schema.ts";
import { createApiClient, getSharedPath } from "./support/api-client.ts";
import { submitVideo } from "./support/fake-pipeline.ts";
import { hlsFixture, mp4Fixture } from "./support/fixtures.ts";
import { buckets, FAKE_CLOCK, startHarness } from "./support/harness.ts";

const harness = await startHarness();
after(() => harness.stop());
await harness.put(buckets.cluster, keys.LIVE_INGEST, '{"rtmp": "rtmp://h", "srt": "srt://h"}');

const nobody = createApiClient(harness.url, "");
const isValid = async (link: Link) =>
  (await nobody.fetchStatus("GET", getSharedPath(link))) === 200;
const signIn = async (name: string) => createApiClient(harness.url, await harness.createUser(name));

test("asking again returns the same link, with complete addresses", async () => {
  const { request } = await signIn("anna");
  const fixtures = [hlsFixture(), mp4Fixture()];
  const clip = await submitVideo(harness, "wedding.mov", Date.now(), "anna", {
    outputs: [...fixtures.flatMap(({ outputs }) => outputs), { kind: "poster", name: "p.jpg" }],
    files: Object.assign({ "p.jpg": Buffer.from("jpeg") }, ...fixtures.map(({ files }) => files)),
  });
  const path = `/api/jobs/${clip.id}/share`;
  const share = async (body?: object): Promise<Link> => (await request("POST", path, body)).body;
  assert.equal((await request("GET", path)).body.code, "link-unknown");

  const [early, ...others] = await Promise.all([share(), share(), share({})]);
  assert.deepEqual(others, [early, early]);
  assert.deepEqual([early!.expires_unix_ms, early!.hls_url], [null, null]);

  await clip.plan();
  await clip.finish();
  const link = await share({ days: 1 });
  assert.equal(link.player_url, early!.player_url);
  assert.deepEqual(await share(), link, "it keeps its expiry");
  assert.deepEqual((await request("GET", "/api/links")).body, { links: [link], next: null });
  for (const url of [link.player_url, link.hls_url, link.mp4_url, link.poster_url]) {
    assert.equal((await fetch(url!)).status, 200, url!);
  }
  assert.equal((await share({ days: null })).expires_unix_ms, null);

  await request("DELETE", path);
  assert.equal(await isValid(link), false);
  assert.equal((await fetch(link.mp4_url!)).status, 404);
  assert.notEqual((await share()).player_url, link.player_url);
});

test("HEAD gets the status and the headers of GET, also for a file that S3 serves", async () => {
  const cookie = await harness.createUser("hedy");
  const fixtures = [hlsFixture(), mp4Fixture()];
  const clip = await submitVideo(harness, "wedding.mov", Date.now(), "hedy", {
    outputs: [...fixtures.flatMap(({ outputs }) => outputs), { kind: "poster", name: "p.jpg" }],
    files: Object.assign({ "p.jpg": Buffer.from("jpeg") }, ...fixtures.map(({ files }) => files)),
  });
  await clip.plan();
  await clip.finish();
  const { request } = createApiClient(harness.url, cookie);
  const link: Link = (await request("POST", `/api/jobs/${clip.id}/share`)).body;
  const job: Job = (await request("GET", `/api/jobs/${clip.id}`)).body;

  const describe = async (url: string, method: string) => {
    const response = await fetch(url, { method, headers: { cookie } });
    await response.arrayBuffer();
    const names = ["content-type", "content-length", "content-disposition", "accept-ranges"];
    const headers = [...names, "etag", "last-modified"].map((name) => response.headers.get(name));
    return [response.status, ...headers];
  };
  const bases = [`/api/jobs/${clip.id}`, getSharedPath(link)].map((path) => harness.url + path);
  const urls = bases.flatMap((base) => job.outputs.map(({ name }) => `${base}/files/${name}`));
  for (const url of [...urls, `${link.mp4_url}?download`]) {
    const expected = await describe(url, "GET");
    assert.equal(expected[0], 200, url);
    assert.deepEqual(await describe(url, "HEAD"), expected, url);
  }
  assert.equal((await describe(link.player_url, "HEAD"))[0], 200);

  await harness.store.delete(buckets.results, [keys.output(clip.id, "p.jpg")]);
  assert.equal((await describe(link.poster_url!, "HEAD"))[0], 404);
  await request("DELETE", `/api/jobs/${clip.id}/share`);
  assert.equal((await describe(link.mp4_url!, "HEAD"))[0], 404);
});

test("a link that has expired is not listed, and never works again", async () => {
  await harness.restart(FAKE_CLOCK);
  const { request } = await signIn("bert");
  const { id } = await submitVideo(harness, "a.mp4", Date.now(), "bert");
  const link = (await request("POST", `/api/jobs/${id}/share`, { days: 1 })).body;
  await harness.store.update<object>(buckets.cluster, keys.share(id), (old) => ({
    ...old,
    expires_unix_ms: 1,
  }));
  await harness.advanceClock(2001);

  assert.deepEqual((await request("GET", "/api/links")).body.links, []);
  assert.equal(await isValid((await request("POST", `/api/jobs/${id}/share`)).body), true);
  assert.equal(await isValid(link), false);
});

test("links are listed by pages, and end with their stream", async () => {
  const { request } = await signIn("carl");
  const { id } = (await request("POST", "/api/streams", { name: "Webinar" })).body;
  const link = (await request("POST", `/api/streams/${id}/share`)).body;
  for (let number = 0; number < 100; number++) {
    await harness.put(
      buckets.cluster,
      keys.share_marker("carl", String(number).padStart(20, "0")),
      "",
    );
  }

  const first: LinkPage = (await request("GET", "/api/links")).body;
  const second: LinkPage = (await request("GET", `/api/links?after=${first.next}`)).body;
  assert.deepEqual([first.links, second], [[], { links: [link], next: null }]);
  assert.partialDeepStrictEqual((await nobody.request("GET", getSharedPath(link))).body, {
    file: "Webinar",
    live: null,
    is_final: false,
  });

  await request("DELETE", `/api/streams/${id}`);
  assert.equal(await isValid(link), false);
});

test("links and stream keys are kept on request, until a revocation that keeps none", async () => {
  let cookie = await harness.createUser("dora");
  const request = (method: string, path: string, body?: object, headers = {}) =>
    createApiClient(harness.url, cookie).request(method, path, body, headers);
  const grant = async () => {
    const { id, token } = (await request("POST", "/api/tokens", { name: "app" })).body;
    const bearer = { authorization: `Bearer ${token}` };
    const stream = (await request("POST", "/api/streams", { name: "a" }, bearer)).body;
    const path = `/api/streams/${stream.id}`;
    const link = (await request("POST", `${path}/share`, {}, bearer)).body;
    // Whoever asks again does not take the link over.
    await request("POST", `${path}/share`);

    const check = async () => ({
      token: (await request("POST", "/api/watermarks", {}, bearer)).status !== 401,
      link: await isValid(link),
      key: (await request("GET", path)).body.notice === null,
    });
    return { id, check };
  };
  const changePassword = async (current: string, password: string, keep_links: boolean) => {
    const body = JSON.stringify({ current, password, keep_links });
    const response = await fetch(`${harness.url}/api/session/password`, {
      method: "POST",
      headers: { cookie },
      body,
    });
    cookie = response.headers.getSetCookie()[0]!.split(";")[0]!;
    return (await response.json()).message;
  };
  const kept = { token: false, link: true, key: true };
  const ended = { token: false, link: false, key: false };

  const [rotated, stolen, current] = [await grant(), await grant(), await grant()];
  const keeping = await request("DELETE", `/api/tokens/${rotated.id}?keep_links=true`);
  const revoking = await request("DELETE", `/api/tokens/${stolen.id}`);
  assert.match(keeping.body.message, /links and stream keys stay valid/);
  assert.match(revoking.body.message, /links and stream keys have ended/);
  assert.equal((await request("DELETE", `/api/tokens/${stolen.id}?keep_links=true`)).status, 404);

  const checkAll = () => Promise.all([rotated, stolen, current].map(({ check }) => check()));
  assert.match(await changePassword("dora", "second password", true), /stay valid/);
  await changePassword("second password", "third password", true);
  assert.deepEqual(await checkAll(), [kept, ended, kept]);

  assert.match(await changePassword("third password", "fourth password", false), /have ended/);
  await changePassword("fourth password", "fifth password", true);
  assert.deepEqual(await checkAll(), [ended, ended, ended]);
});

test("a link ends with a token that has widened it", async () => {
  const { request } = await signIn("dirk");
  for (const [options, survives] of [
    [{}, true],
    [{ days: 1 }, true],
    [{ days: null }, false],
    [{ includes_archive: true }, false],
  ] as const) {
    const path = `/api/streams/${(await request("POST", "/api/streams", { name: "a" })).body.id}`;
    const link = (await request("POST", `${path}/share`, { days: 7 })).body;
    const { id, token } = (await request("POST", "/api/tokens", { name: "stolen" })).body;
    await request("POST", `${path}/share`, options, { authorization: `Bearer ${token}` });

    await request("DELETE", `/api/tokens/${id}`);
    assert.equal(await isValid(link), survives, JSON.stringify(options));
    await request("DELETE", path);
  }
});

test("an audience that exhausts its limits keeps nobody from signing in", async () => {
  const { request } = await signIn("emil");
  const { id } = await submitVideo(harness, "a.mp4", Date.now(), "emil");
  const path = getSharedPath((await request("POST", `/api/jobs/${id}/share`)).body);
  await harness.advanceClock(60_000);

  // The service's clock stands still, so the burst is all that there is.
  let admitted = 0;
  while (admitted < 5000 && (await nobody.fetchStatus("GET", path)) === 200) admitted++;
  assert.equal(admitted, 2000);
  assert.equal(
    await nobody.fetchStatus("GET", path, undefined, { "x-forwarded-for": "192.0.2.1" }),
    429,
  );
  assert.equal(
    await nobody.fetchStatus("POST", "/api/session", { user: "emil", password: "emil" }),
    200,
  );
});
