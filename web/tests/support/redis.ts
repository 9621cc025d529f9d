// A real Redis primary with one replica.

import { spawn } from "node:child_process";
import type { ChildProcess } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { components, end, freePort } from "./harness.ts";
import type { Stand } from "./harness.ts";
import { STREAM } from "../../service/feed.ts";
import { newClient } from "../../service/redis.ts";

const HOST = "127.0.0.1";
const password = "for-tests";
/** As roles/redis/redis.conf.j2 has it. */
const OPTIONS =
  "--rdb-del-sync-files yes --repl-diskless-sync-delay 0 --replica-serve-stale-data no".split(" ");

function startServer(cwd: string, port: number, ...more: string[]): ChildProcess {
  const access = ["--bind", HOST, "--requirepass", password, "--masterauth", password];
  const options = ["--port", String(port), "--save", "", ...OPTIONS, ...access, ...more];
  return spawn(path.join(components, "redis/bin/redis-server"), options, { cwd, stdio: "ignore" });
}

export async function startRedis() {
  const directory = await mkdtemp(path.join(tmpdir(), "vp-redis-"));
  const primaryPort = await freePort();
  const replicaPort = await freePort();
  let primary = startServer(directory, primaryPort);
  const replica = startServer(directory, replicaPort, "--replicaof", `${HOST} ${primaryPort}`);
  const variables = {
    VP_REDIS_PRIMARY: `${HOST}:${primaryPort}`,
    VP_REDIS_REPLICAS: `${HOST}:${replicaPort}`,
    VP_REDIS_PASSWORD: password,
  };
  return {
    variables,
    /** Reports a new object, as the Lambda `publish` does. */
    report: async (key: string) => {
      const client = newClient(variables.VP_REDIS_PRIMARY, { password });
      client.on("error", () => undefined);
      await client.connect();
      await client.xAdd(STREAM, "*", { key }).finally(() => client.destroy());
    },
    killPrimary: () => end(primary, "SIGKILL"),
    startPrimary: () => {
      primary = startServer(directory, primaryPort);
    },
    stop: async () => {
      await Promise.all([end(primary, "SIGKILL"), end(replica, "SIGKILL")]);
      await rm(directory, { recursive: true });
    },
  };
}

export function followsFeed(on: Stand): boolean {
  const last = on.log.findLast((line) => line.includes("feed from Redis"));
  return last?.includes("following the feed") ?? false;
}
