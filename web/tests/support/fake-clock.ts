// Stops the time in a process that imports this first (`node --import`). The parent process
// advances it by sending a number of milliseconds, and gets a response when they have passed.

import { subscribe } from "node:diagnostics_channel";
import type { ClientRequest } from "node:http";
import { syncBuiltinESMExports } from "node:module";
import { mock } from "node:test";

const STEP_MS = 1000;
const realSetTimeout = setTimeout;
const start = Date.now();

mock.timers.enable({ apis: ["Date", "setInterval", "setTimeout"], now: start });
performance.now = () => Date.now() - start;
syncBuiltinESMExports();

// Hono yields to the event loop with a timer that has no delay.
const fakeSetTimeout = setTimeout;
Object.assign(globalThis, {
  setTimeout: (run: () => void, ms?: number, ...rest: []) =>
    (ms ? fakeSetTimeout : realSetTimeout)(run, ms, ...rest),
});

let openRequests = 0;
subscribe("http.client.request.created", (message) => {
  const { request } = message as { request: ClientRequest };
  openRequests++;
  request.once("close", () => openRequests--);
});

/** No time passes during a request to S3, so its speed has no effect on what the service does. */
async function finishRequests(): Promise<void> {
  do await new Promise((resume) => realSetTimeout(resume));
  while (openRequests > 0);
}

async function advance(ms: number): Promise<void> {
  await finishRequests();
  for (let remainingMs = ms; remainingMs > 0; remainingMs -= STEP_MS) {
    mock.timers.tick(Math.min(remainingMs, STEP_MS));
    await finishRequests();
  }
}

process.on("message", async (ms: number) => {
  await advance(ms);
  process.send?.("advanced");
});
// The service needs its timers to shut down.
process.on("SIGINT", () => void advance(Infinity));
process.on("disconnect", () => process.exit());
