// Who has access, and how it ends.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { request } from "node:http";
import type { IncomingMessage } from "node:http";
import { after, test } from "node:test";
import type { StreamList } from "../service/schema.ts";
import { client } from "./support/api-client.ts";
import { video } from "./support/fake-pipeline.ts";
import { buckets, FAKE_CLOCK, follow, stand, until } from "./support/harness.ts";

const BALANCER = "127.0.0.2";
// With a real clock, a rate limit would allow more attempts on a slow machine.
const on = await stand({ ...FAKE_CLOCK, VP_WEB_PROXIES: `${BALANCER}/32` });
after(() => on.stop());

const status = async (headers: Record<string, string>) =>
  (await fetch(`${on.url}/api/me`, { headers })).status;
const cookieOf = (answer: Response) => answer.headers.getSetCookie()[0]?.split(";")[0] ?? "";
const post = (path: string, body: object, cookie = "") =>
  fetch(on.url + path, { method: "POST", headers: { cookie }, body: JSON.stringify(body) });
const change = (name: string, fields: object) =>
  on.store.update<object>(buckets.cluster, `web/users/${name}.json`, (old) => {
    return { ...old, ...fields };
  });

/** A sign-in from another address of this machine. */
function signInFrom(localAddress: string, user: string, password: string, headers = {}) {
  return new Promise<IncomingMessage>((done, fail) => {
    request(`${on.url}/api/session`, { method: "POST", localAddress, headers, agent: false })
      .on("response", (answer) => done(answer.resume()))
      .on("error", fail)
      .end(JSON.stringify({ user, password }));
  });
}

test("sign-out ends a copy of the cookie, and its live events", async () => {
  const [cookie, other] = [await on.user("anna"), await on.user("bert")];
  const [kept, page] = [await follow(on.url, other), await follow(on.url, cookie)];
  await client(on.url, cookie).ask("DELETE", "/api/session");
  assert.equal(await status({ cookie }), 401);
  const next = cookieOf(await post("/api/session", { user: "anna", password: "anna" }));
  assert.equal(await status({ cookie: next }), 200);
  await on.advanceClock(10_000);
  await until("the stream ends", page.hasEnded);
  assert.ok(!kept.hasEnded());
  kept.stop();
});

test("a new password ends other sessions and all tokens, in every instance", async () => {
  const cookie = await on.user("carl");
  const { token } = await (await post("/api/tokens", { name: "backup" }, cookie)).json();
  const script = { authorization: `Bearer ${token}` };
  assert.equal(await status(script), 200);
  const password = "12 m² cafe\u0301";
  const save = (body: object) => post("/api/session/password", body, cookie);
  assert.equal((await save({ current: "wrong", password })).status, 403);
  assert.equal((await save({ current: "carl", password: "short" })).status, 400);
  const next = cookieOf(await save({ current: "carl", password }));
  const statuses = [await status({ cookie: next }), await status({ cookie }), await status(script)];
  assert.deepEqual(statuses, [200, 401, 401]);

  // The running service has the user in its cache. It must accept another instance's new cookie.
  const { accounts } = on.parts();
  await accounts.signOut("carl");
  // The same passwords as in vpctl/src/commands/user.rs.
  const session = await accounts.signIn("carl", "12 m2 café", "");
  assert.equal(await status({ cookie: `vp=${session.cookie}` }), 200);
});

test("a token expires", async () => {
  const cookie = await on.user("dora");
  const made = await (await post("/api/tokens", { name: "backup" }, cookie)).json();
  assert.equal(made.expires_unix_ms - made.created_unix_ms, 90 * 24 * 3600 * 1000);
  const record = JSON.stringify({ ...made, expires_unix_ms: made.created_unix_ms - 1 });
  await on.put(buckets.cluster, `web/api-tokens/dora/${made.id}`, record);
  assert.equal(await status({ authorization: `Bearer ${made.token}` }), 401);
});

test("passwords are checked, and guessing is slow", async () => {
  await on.user("ines");
  await on.user("jens");
  const signIn = async (user: string, password: string) =>
    (await post("/api/session", { user, password })).status;
  assert.equal(await signIn("ines", "ines"), 200);
  for (const user of ["ines", "nobody", "../users/jens", "shared"])
    assert.equal(await signIn(user, "wrong"), 403, user);
  const guesses = Array.from({ length: 12 }, () => signIn("ines", "wrong"));
  // A refusal comes while the passwords before it are still being checked.
  await Promise.any(guesses.map(async (guess) => assert.equal(await guess, 429)));
  const refused = await fetch(`${on.url}/api/session`, {
    method: "POST",
    body: JSON.stringify({ user: "ines", password: "ines" }),
  });
  assert.equal(refused.status, 429);
  assert.ok(Number(refused.headers.get("retry-after")) > 0);
  assert.match((await refused.json()).error, /^Too many attempts\. Wait \d+ s and try again\.$/);
  await Promise.all(guesses);
  assert.equal(await signIn("jens", "jens"), 200);
});

test("wrong passwords lock out only their address, and a header does not change it", async () => {
  await on.user("emil");
  const guess = async (from: string, claimed: string, password = "wrong") =>
    (await signInFrom(from, "emil", password, { "x-forwarded-for": claimed })).statusCode;
  const guesses = Array.from({ length: 12 }, (_, at) => guess("127.0.0.3", `192.0.2.${at}`));
  // A refusal comes while the passwords before it are still being checked.
  await Promise.any(guesses.map(async (one) => assert.equal(await one, 429)));
  assert.equal(await guess(BALANCER, "192.0.2.1, 127.0.0.3", "emil"), 429);
  assert.equal(await guess(BALANCER, "127.0.0.3, 192.0.2.1", "emil"), 200);
  await Promise.all(guesses);
});

test("only the load balancer can report https, which turns on HSTS", async () => {
  await on.user("finn");
  const https = { "x-forwarded-proto": "https" };
  const { headers: secure } = await signInFrom(BALANCER, "finn", "finn", https);
  assert.equal(secure["strict-transport-security"], "max-age=31536000");
  assert.match(secure["set-cookie"]?.[0] ?? "", /^__Host-vp=.*Secure/);
  const { headers: plain } = await signInFrom("127.0.0.4", "finn", "finn", https);
  assert.equal(plain["strict-transport-security"], undefined);
  assert.match(plain["set-cookie"]?.[0] ?? "", /^vp=/);
});

test("a removed user loses sessions, tokens and links, and videos are still deleted", async () => {
  const cookie = await on.user("gina");
  const old = await video(on, "old.mp4", Date.now() - 8 * 24 * 3600 * 1000, "gina");
  const clip = await video(on, "new.mp4", Date.now() - 200_000, "gina");
  for (const one of [old, clip]) await one.finish();
  const { share } = await (await post(`/api/jobs/${clip.id}/share`, { days: 1 }, cookie)).json();
  const { token } = await (await post("/api/tokens", { name: "backup" }, cookie)).json();
  const link = on.url + share.path.replace("/watch/", "/api/shared/");
  assert.equal((await fetch(link)).status, 200);

  await change("gina", { keep_days: 7, removed: { delete_videos: false } });
  // This also replaces the user in the service's cache.
  assert.equal((await post("/api/session", { user: "gina", password: "gina" })).status, 403);
  assert.equal(await status({ cookie }), 401);
  assert.equal(await status({ authorization: `Bearer ${token}` }), 401);
  assert.equal((await fetch(link)).status, 404);

  const left = async () => {
    await on.parts().deleteExpired();
    return (await on.store.list(buckets.uploads, "gina/")).map(({ key }) => key);
  };
  assert.deepEqual(await left(), [clip.key]);
  await on.put(buckets.results, "watermarks/gina/logo", "");
  await change("gina", { removed: { delete_videos: true } });
  assert.deepEqual(await left(), []);
  assert.deepEqual(await on.store.list(buckets.results, "watermarks/"), []);
  assert.deepEqual(await on.store.list(buckets.cluster, "web/shares/"), []);
});

/** Makes a link and a stream key. Returns a function that tells which of them are still valid. */
async function makeLinkAndKey(owner: string, headers: Record<string, string>) {
  await on.put(buckets.cluster, "web/live-ingest.json", '{"rtmp": "h:1935", "srt": "h:8890"}');
  const clip = await video(on, "clip.mp4", Date.now(), owner);
  await clip.finish();
  const { ask } = client(on.url, "");
  const { share } = (await ask("POST", `/api/jobs/${clip.id}/share`, { days: 1 }, headers)).body;
  const { id } = (await ask("POST", "/api/streams", { name: "talk" }, headers)).body;

  return async (cookie: string) => {
    const get = (path: string) => ask("GET", path, undefined, { cookie });
    const { streams } = (await get("/api/streams")).body as StreamList;
    return {
      link: (await get(share.path.replace("/watch/", "/api/shared/"))).status === 200,
      shownLink: (await get(`/api/jobs/${clip.id}`)).body.share !== null,
      key: streams.find((stream) => stream.id === id)?.notice === null,
    };
  };
}

test("links and stream keys end with the token or the password that made them", async () => {
  const valid = { link: true, shownLink: true, key: true };
  const ended = { link: false, shownLink: false, key: false };
  const cookie = await on.user("kira");
  const { id, token } = await (await post("/api/tokens", { name: "backup" }, cookie)).json();
  const checkOfToken = await makeLinkAndKey("kira", { authorization: `Bearer ${token}` });
  const checkOfCookie = await makeLinkAndKey("kira", { cookie });
  assert.deepEqual(await checkOfToken(cookie), valid);

  await client(on.url, cookie).ask("DELETE", `/api/tokens/${id}`);
  assert.deepEqual(await checkOfToken(cookie), ended);
  assert.deepEqual(await checkOfCookie(cookie), valid);

  const passwords = { current: "kira", password: "a new password" };
  const next = cookieOf(await post("/api/session/password", passwords, cookie));
  assert.deepEqual(await checkOfCookie(next), ended);
  const checkOfNext = await makeLinkAndKey("kira", { cookie: next });
  assert.deepEqual(await checkOfNext(next), valid);
});

test("revoked access changes nothing, also if it is cached and was not deleted", async () => {
  for (const header of ["cookie", "authorization"]) {
    const name = `with-${header}`;
    const cookie = await on.user(name);
    const { token } = await (await post("/api/tokens", { name: "backup" }, cookie)).json();
    const headers = { [header]: header === "cookie" ? cookie : `Bearer ${token}` };
    assert.equal(await status(headers), 200);

    await change(name, { epoch: 1 });
    const answer = await client(on.url, "").ask("POST", "/api/streams", { name }, headers);
    assert.equal(answer.status, 401, header);
  }

  const hash = createHash("sha256").update("invitation").digest("hex");
  const invitation = JSON.stringify({ user: "with-cookie", expires_unix_ms: 9e12, epoch: 0 });
  await on.put(buckets.cluster, `web/tokens/${hash}.json`, invitation);
  await assert.rejects(on.parts().accounts.signInOnce("invitation"), { code: "token-used" });
});

test("OpenID gives nobody a removed user's name or access, or another owner's videos", async () => {
  const { accounts } = on.parts();
  const first = await accounts.signInAs("olga", "id 1");
  assert.deepEqual([first.user, first.seconds], ["olga", 24 * 3600]);
  assert.equal((await accounts.signInAs("renamed", "id 1")).user, "olga");
  await change("olga", { removed: { delete_videos: false } });
  for (const name of ["olga", "another"]) {
    await assert.rejects(accounts.signInAs(name, "id 1"), { code: "user-removed" });
  }
  await assert.rejects(accounts.signInAs("olga", "id 2"), { code: "name-taken" });
  await video(on, "camera.mp4", Date.now(), "studio");
  await assert.rejects(accounts.signInAs("studio", "id 2"), { code: "name-taken" });

  // As `vpctl user set studio --openid "id 2"` does.
  await change("studio", { oidc: "id 2" });
  const hash = createHash("sha256").update("id 2").digest("hex");
  await on.put(buckets.cluster, `web/identities/${hash}.json`, '{"user": "studio"}');
  assert.equal((await accounts.signInAs("paul", "id 2")).user, "studio");
});

test("everybody can watch a video of `shared`, and nobody can change it", async () => {
  const { ask } = client(on.url, await on.user("hans"));
  const open = await video(on, "open.mp4", 1, "shared");
  const done = await video(on, "done.mp4", 2, "shared");
  await done.finish();
  const calls = [
    ["POST", `${open.id}/cancel`],
    ["POST", `${done.id}/retry`],
    ["POST", `${done.id}/share`],
    ["DELETE", `${done.id}/share`],
    ["DELETE", done.id],
  ] as const;
  for (const [method, path] of calls) {
    const answer = await ask(method, `/api/jobs/${path}`, { days: 1 });
    assert.deepEqual([answer.status, answer.body.code], [403, "not-owner"], path);
  }
  assert.equal((await ask("GET", `/api/jobs/${done.id}/files/360p.mp4`)).status, 303);
});
