// Limits the memory that open requests hold. A rate limit cannot do that, because the client
// decides how slowly it sends a request and reads the answer.

import type { HttpBindings } from "@hono/node-server";
import type { Context, MiddlewareHandler } from "hono";
import { Capacity } from "./limiter.ts";
import { addressOf } from "./proxies.ts";

declare module "hono" {
  interface ContextVariableMap {
    request: OpenRequest;
  }
}

const MIB = 1024 ** 2;
/** An estimate for the socket, the headers and the objects of one request. */
const REQUEST_BYTES = 64 * 1024;
/** The connection is closed if the client reads nothing of an answer for this long. */
const UNREAD_MS = 60_000;

/** For each address and each user: 256 small requests, or four of the largest answers. */
const clientMemory = new Capacity(16 * MIB);
/** A pod has 1 GiB (deploy/kubernetes/web.yaml.j2). */
const totalMemory = new Capacity(400 * MIB);

/** What one request holds. Its methods throw a refusal if a limit would be exceeded. */
export class OpenRequest {
  /** Resolves when the answer is sent, or the client has gone. */
  readonly closed: Promise<void>;
  readonly #clients: string[];
  readonly #releases: (() => void)[] = [];

  constructor(address: string, closed: Promise<void>) {
    this.#clients = [`address ${address}`];
    this.closed = closed;
  }

  /** Takes from a capacity until the request is over. */
  hold(capacity: Capacity, key: string, amount: number): void {
    this.#releases.push(capacity.take(key, amount));
  }

  holdMemory(bytes: number): void {
    for (const client of this.#clients) this.hold(clientMemory, client, bytes);
    this.hold(totalMemory, "", bytes);
  }

  /** From now on the request counts for this user too, who may have many addresses. */
  setUser(user: string): void {
    const client = `user ${user}`;
    if (this.#clients.includes(client)) return;
    this.hold(clientMemory, client, REQUEST_BYTES);
    this.#clients.push(client);
  }

  release(): void {
    for (const release of this.#releases.splice(0)) release();
  }
}

export const limitOpenRequests: MiddlewareHandler = async (context, next) => {
  const request = new OpenRequest(addressOf(context), waitForClose(context));
  context.set("request", request);
  try {
    request.holdMemory(REQUEST_BYTES);
    await next();
  } finally {
    (context.env as HttpBindings).outgoing.setTimeout(UNREAD_MS);
    // This comes after the handler, which keeps working for a client that has gone.
    void request.closed.then(() => request.release());
  }
};

function waitForClose(context: Context): Promise<void> {
  const { incoming, outgoing } = context.env as HttpBindings;
  const { socket } = incoming;
  return new Promise((resolve) => {
    if (socket.destroyed) return resolve();
    const finish = () => {
      socket.off("close", finish);
      resolve();
    };
    outgoing.once("close", finish);
    // With HTTP pipelining, many answers can wait for one socket, and only it reports the close.
    socket.setMaxListeners(0).once("close", finish);
  });
}
