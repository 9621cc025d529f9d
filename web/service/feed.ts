// The feed of new objects. The Lambda `publish` appends their keys to a stream in Redis, and each
// service reads them from a replica. Redis can fail or restart empty at any time. Then the listener
// is notified, and reads S3 instead.

import { setTimeout as pause } from "node:timers/promises";
import { log } from "./log.ts";
import { newClient } from "./redis.ts";
import type { RedisAccess } from "./redis.ts";

/** Object keys in the field `key`, the newest 10,000 (pipeline/publish). */
export const STREAM = "objects";
/** How long one request waits. If a replica loses its primary, only the next request fails. */
const WAIT_MS = 1000;
const AGAIN_MS = 500;

interface Entry {
  id: string;
  message: Record<string, string>;
}

export interface Listener {
  /** From now on every new object is reported. Earlier ones may have been missed. */
  connected: () => void;
  created: (keys: string[]) => void;
  lost: () => void;
}

export interface FeedOptions {
  /** HOST:PORT of each server that can be read, the preferred one first. */
  servers: string[];
  access: RedisAccess;
}

export class Feed {
  readonly #options: FeedOptions;
  readonly #listener: Listener;
  readonly #end = new AbortController();
  #isConnected = false;

  constructor(options: FeedOptions, listener: Listener) {
    this.#options = options;
    this.#listener = listener;
  }

  /** Follows the feed until `stop`. */
  async run(): Promise<void> {
    const { servers } = this.#options;
    for (let attempt = 0; !this.#end.signal.aborted; attempt++) {
      const server = servers[attempt % servers.length] ?? "";
      await this.#follow(server).catch((error) => {
        if (this.#end.signal.aborted) return;
        if (this.#isConnected || attempt === 0)
          log.warn("no feed from Redis, the jobs are read from S3 more often", { server, error });
      });
      if (this.#isConnected) this.#listener.lost();
      this.#isConnected = false;
      await pause(AGAIN_MS, undefined, { signal: this.#end.signal }).catch(() => undefined);
    }
  }

  stop(): void {
    this.#end.abort();
  }

  /** Follows one server. Throws when the connection is lost. */
  async #follow(server: string): Promise<void> {
    const client = newClient(server, this.#options.access);
    // Without this, a lost connection would end the process. The current request reports the error.
    client.on("error", () => undefined);
    const close = () => client.isOpen && client.destroy();
    this.#end.signal.addEventListener("abort", close);
    try {
      await client.connect();
      const newest = (await client.xRevRange(STREAM, "+", "-", { COUNT: 1 })) as Entry[];
      let last = newest[0]?.id ?? "0-0";
      log.info("following the feed from Redis", { server });
      this.#isConnected = true;
      this.#listener.connected();
      while (!this.#end.signal.aborted) {
        // Null when nothing new came in time.
        const answer = (await client.xRead(
          { key: STREAM, id: last },
          { BLOCK: WAIT_MS, COUNT: 1000 },
        )) as { messages: Entry[] }[] | null;
        const entries = answer?.[0]?.messages ?? [];
        last = entries.at(-1)?.id ?? last;
        if (entries.length)
          this.#listener.created(entries.map(({ message }) => message["key"] ?? ""));
      }
    } finally {
      this.#end.signal.removeEventListener("abort", close);
      close();
    }
  }
}
