// Clients that try to exhaust the service, or to reach the objects of others.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import type { Socket } from "node:net";
import { after, afterEach, test } from "node:test";
import { EventQueue } from "../service/http/events.ts";
import { OpenRequest } from "../service/common/open-requests.ts";
import { keys } from "../service/storage/records.ts";
import { createApiClient, getSharedPath } from "./support/api-client.ts";
import { closeJob, submitVideo } from "./support/fake-pipeline.ts";
import { buckets, FAKE_CLOCK, startHarness, waitUntil } from "./support/harness.ts";

const harness = await startHarness(FAKE_CLOCK);
after(() => harness.stop());

const CHUNKED = "transfer-encoding: chunked";
const sockets: Socket[] = [];
const closeAll = () => sockets.splice(0).forEach((socket) => socket.destroy());
afterEach(closeAll);

function formatHead(line: string, ...headers: string[]): string {
  return [`${line} HTTP/1.1`, "host: vp", ...headers, "", ""].join("\r\n");
}

/** Sends this text on a new connection, which stays open. Returns the first response's status. */
async function sendRaw(text: string): Promise<number> {
  const socket = connect(Number(new URL(harness.url).port), "127.0.0.1").on(
    "error",
    () => undefined,
  );
  sockets.push(socket);
  socket.write(text);
  const [response] = await once(socket, "data");
  return Number(String(response).split(" ")[1]);
}

test("a body is read only after the sign-in is checked, and only up to its limit", async () => {
  assert.equal(await sendRaw(formatHead("POST /api/watermarks", CHUNKED)), 401);
  assert.equal(await sendRaw(formatHead("POST /api/session", "content-length: 70000")), 413);
  const chunk = `20000\r\n${"a".repeat(0x20000)}\r\n`;
  assert.equal(await sendRaw(formatHead("POST /api/session", CHUNKED) + chunk), 413);

  const cookie = `cookie: ${await harness.createUser("zoe")}`;
  const watermark = formatHead("POST /api/watermarks", cookie, "content-length: 2000000000");
  assert.equal(await sendRaw(watermark), 413);
});

test("a user's unfinished bodies are limited, also from many addresses", async () => {
  const cookie = `cookie: ${await harness.createUser("anna")}`;
  const responses = Array.from({ length: 12 }, (_, number) =>
    sendRaw(
      formatHead("POST /api/watermarks", cookie, CHUNKED, `x-forwarded-for: 192.0.2.${number}`),
    ),
  );
  assert.equal(await Promise.race(responses), 429);
});

test("unsent responses count for their address until the connection is closed", async () => {
  const cookie = await harness.createUser("bert");
  const { request } = createApiClient(harness.url, cookie);
  const { id } = await submitVideo(harness, "a.mp4", Date.now(), "bert");
  await closeJob(harness, id, "done", [{ name: "a.vtt" }]);
  await harness.put(buckets.results, keys.output(id, "a.vtt"), "a".repeat(3.9e6));
  const share = (await request("POST", `/api/jobs/${id}/share`, { days: 1 })).body;
  const path = `${getSharedPath(share)}/files/a.vtt`;
  const readFrom = async (address: string) =>
    (await request("HEAD", path, undefined, { "x-forwarded-for": address })).status;

  // They wait behind a stream of events, so the size of the kernel's buffers does not matter.
  const events = formatHead("GET /api/events", `cookie: ${cookie}`);
  const subtitles = formatHead(`GET ${path}`, "x-forwarded-for: 198.51.100.1");
  await waitUntil("the address is refused", async () => {
    await sendRaw(events + subtitles.repeat(4));
    return (await readFrom("198.51.100.1")) === 429;
  });
  assert.equal(await readFrom("198.51.100.2"), 200);
  closeAll();
  await waitUntil("it is served again", async () => (await readFrom("198.51.100.1")) === 200);
});

test("a connection with too many unanswered requests is closed", async () => {
  const socket = connect(Number(new URL(harness.url).port), "127.0.0.1").on(
    "error",
    () => undefined,
  );
  let responses = "";
  socket.on("data", (data) => (responses += data));
  socket.write(formatHead("GET /healthz").repeat(100));
  await waitUntil("it is closed", () => socket.closed);
  assert.ok((responses.match(/200 OK/g) ?? []).length <= 8);
});

test("viewers leave memory for sign-ins, and anonymous clients for users", () => {
  const requests: OpenRequest[] = [];
  const open = (user?: string, isViewer = false) => {
    const request = new OpenRequest(`address-${requests.length}`, Promise.resolve(), isViewer);
    requests.push(request);
    if (user) request.setUser(user);
    request.holdContent(4e6);
  };
  assert.throws(() => Array.from({ length: 200 }, () => open("", true)), /Too many requests/);
  assert.doesNotThrow(() => open());
  assert.throws(() => Array.from({ length: 200 }, () => open()), /Too many requests/);
  assert.doesNotThrow(() => open("anna"));
  for (const request of requests) request.release();
});

test("right passwords have a limit too", async () => {
  await harness.createUser("carl");
  const { request } = createApiClient(harness.url, "");
  const signIn = () => request("POST", "/api/session", { user: "carl", password: "carl" });
  for (let count = 1; count < 30; count++) assert.equal((await signIn()).status, 200);
  assert.equal((await signIn()).status, 429);
});

test("streams of events need GET, and a user has only 20", async () => {
  const cookie = `cookie: ${await harness.createUser("dora")}`;
  assert.equal(await sendRaw(formatHead("HEAD /api/events", cookie)), 405);
  const open = () => sendRaw(formatHead("GET /api/events", cookie));
  for (let count = 0; count < 20; count++) assert.equal(await open(), 200);
  assert.equal(await open(), 429);
  closeAll();
  await waitUntil("a new one opens", async () => (await open()) === 200);
});

test("a stream of events ends when nobody reads it", async () => {
  const queue = new EventQueue();
  for (let count = 0; count < 1000; count++) queue.send("job", count);
  await queue.ended;
  assert.equal((await Array.fromAsync(queue.body)).length, 500);
});

test("a stream of events must be renewed after five minutes", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const queue = new EventQueue();
  t.mock.timers.tick(5 * 60_000);
  assert.equal(await new Response(queue.body).text(), "event: renew\ndata: null\n\n");
});

test("dots in a key or an upload's id reach no other object", async () => {
  const { request } = createApiClient(harness.url, await harness.createUser("eve"));
  const { uploads } = buckets;
  const encode = (name: string) => Buffer.from(name).toString("base64url");
  await harness.put(uploads, "ours.mp4", "video");
  for (const key of ["eve/../ours.mp4", "eve/./a", "eve/a/b", `eve/${crypto.randomUUID()}/..`]) {
    const response = await request("POST", `/api/uploads/${encode(`${key}\n1`)}/complete`);
    assert.equal(response.body.code, "upload-unknown", key);
  }

  const created = await request("POST", "/api/uploads", { name: "a", bytes: 1, recipe: "web" });
  const [ownKey] = Buffer.from(created.body.upload, "base64url").toString().split("\n");
  for (const id of ["../other", "other"]) {
    const path = `/api/uploads/${encode(`${ownKey}\n${id}`)}/parts`;
    assert.equal((await request("POST", path, { number: 1, crc32: "AAAAAA==" })).status, 410, id);
  }

  assert.equal(await harness.store.head(uploads, "eve/../ours.mp4"), undefined);
  await assert.rejects(harness.store.delete(uploads, ["eve/../ours.mp4"]), /has the segment/);
  await assert.rejects(harness.store.put(uploads, "eve/../ours.mp4", ""), /has the segment/);
  await assert.rejects(harness.store.list(uploads, "eve/../"), /has the segment/);
});
