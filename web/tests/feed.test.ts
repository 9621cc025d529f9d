// Live progress with real Redis servers.

import { spawn } from "node:child_process";
import type { ChildProcess } from "node:child_process";
import path from "node:path";
import { after, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { client } from "./client.ts";
import { video } from "./records.ts";
import { components, end, follow, freePort, stand, until } from "./stand.ts";
import { STREAM } from "../service/feed.ts";
import { newClient } from "../service/redis.ts";
import type { Client } from "../service/redis.ts";

const password = "for-tests";
/** As roles/redis/redis.conf.j2 has it. */
const OPTIONS =
  "--rdb-del-sync-files yes --repl-diskless-sync-delay 0 --replica-serve-stale-data no".split(" ");

function startRedis(address: string, ...more: string[]): ChildProcess {
  const redis = path.join(components, "redis");
  const port = address.split(":")[1] ?? "";
  const access = ["--requirepass", password, "--masterauth", password];
  const options = ["--port", port, "--save", "", ...OPTIONS, ...access, ...more];
  return spawn(path.join(redis, "bin/redis-server"), options, { stdio: "ignore" });
}

const [VP_REDIS_PRIMARY, VP_REDIS_REPLICAS] = [
  `127.0.0.1:${await freePort()}`,
  `127.0.0.1:${await freePort()}`,
];
let primary = startRedis(VP_REDIS_PRIMARY);
const replica = startRedis(VP_REDIS_REPLICAS, "--replicaof", VP_REDIS_PRIMARY.replace(":", " "));
const on = await stand({ VP_REDIS_PRIMARY, VP_REDIS_REPLICAS, VP_REDIS_PASSWORD: password });
const cookie = await on.user("anna");
const clip = await video(on, "live.mp4", Date.now());
await clip.plan();
const page = await follow(on.url, cookie);
after(async () => {
  page.stop();
  await on.stop();
  await Promise.all([end(primary, "SIGKILL"), end(replica, "SIGKILL")]);
});

async function ask<T>(call: (client: Client) => Promise<T>): Promise<T> {
  const client = newClient(VP_REDIS_PRIMARY, { password });
  client.on("error", () => undefined);
  await client.connect();
  return call(client).finally(() => client.destroy());
}

const segments = () => page.jobs.get(clip.id)?.segments ?? "";
const shows = (segment: number, ms: number) =>
  until(`segment ${segment} shows`, () => segments()[segment] === "1", ms);
/** As the Lambda `publish` does. */
const report = (key: string) => ask((client) => client.xAdd(STREAM, "*", { key }));

/** The service reads the jobs again when the feed begins. From then on it waits for the feed. */
async function waitForFeed(): Promise<void> {
  await until("Redis answers", () => report("").catch(() => undefined));
  await until("the feed", async () => {
    const before = segments();
    const next = before.indexOf("0");
    await clip.convert(next + 1);
    await pause(2000);
    const listed = await client(on.url, cookie).ask("GET", "/api/jobs");
    // The list comes from the index too, so this call reads nothing from S3.
    if (segments() !== before || listed.body.jobs[0].segments !== before) return false;
    await report(`jobs/${clip.id}/result.json`);
    return shows(next, 1000);
  });
}

test("segments show within a second of their events, and also without Redis", async () => {
  await waitForFeed();
  await end(primary, "SIGKILL");
  const next = segments().indexOf("0");
  await clip.convert(next + 1);
  await shows(next, 5000);
  await clip.convert(next + 2);
  await shows(next + 1, 2500);
  primary = startRedis(VP_REDIS_PRIMARY);
  await waitForFeed();
});
