// Creates the Redis clients of the service.

import { readFile } from "node:fs/promises";
import type { LookupFunction } from "node:net";
import { createClient } from "@redis/client";

/** A connection without an answer for this long is closed. Clients send pings more often. */
const SILENCE_MS = 3000;

export type Client = ReturnType<typeof newClient>;

export interface RedisAccess {
  password: string;
  /** The agent's file with the current address of each slot's name. Without one, DNS is used. */
  hostsFile?: string | undefined;
}

/** The client does not reconnect. */
export function newClient(server: string, access: RedisAccess) {
  const { password, hostsFile } = access;
  const [host = "", port] = server.split(":");
  const lookup = hostsFile ? { lookup: lookupIn(hostsFile) } : {};
  return createClient({
    password,
    socket: {
      host,
      port: Number(port),
      connectTimeout: 2000,
      socketTimeout: SILENCE_MS,
      reconnectStrategy: false,
      ...lookup,
    },
    pingInterval: SILENCE_MS / 3,
    // Otherwise calls wait until Redis is back.
    disableOfflineQueue: true,
    // Otherwise the client asks DNS for the host, which only Redis Enterprise needs.
    maintNotifications: "disabled",
  });
}

function lookupIn(hostsFile: string): LookupFunction {
  return (name, options, done) => {
    readFile(hostsFile, "utf8").then(
      (text) => {
        const address = text
          .split("\n")
          .find((line) => line.endsWith(` ${name}`))
          ?.split(" ")[0];
        if (!address) done(new Error(`${name} has no address at the moment`), "");
        else if (options.all) done(null, [{ address, family: 4 }]);
        else done(null, address, 4);
      },
      (error) => done(error, ""),
    );
  };
}
