// Live changes for one page, as server-sent events: first the complete state, then each change.
// A page that reconnects gets the complete state again. So it misses nothing, and events need no
// ids.

import { isVisible } from "./ids.ts";
import type { ClusterWatch } from "./cluster.ts";
import type { JobIndex } from "./job-index.ts";
import { Refusal } from "./refusal.ts";

/** After 30 s without an event, the page reconnects (page/live.ts). */
const KEEP_ALIVE_MS = 10_000;

/** `authenticate` returns the user. The stream ends when it throws a refusal. */
export async function eventStream(
  index: JobIndex,
  cluster: ClusterWatch,
  authenticate: () => Promise<string>,
): Promise<Response> {
  const owner = await authenticate();
  const encoder = new TextEncoder();
  // Before the first pass the state would be empty, and the page would show that there are no
  // videos.
  await index.ready();
  let end = (): void => undefined;
  const stream = new ReadableStream<Uint8Array>({
    start(controller) {
      const send = (event: string, data: unknown) =>
        controller.enqueue(encoder.encode(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`));
      const own = new Set(index.visibleTo(owner).map((job) => job.job));
      const stop = index.watch((change) => {
        if ("job" in change && isVisible(change.job, owner)) {
          own.add(change.job.job);
          send("job", change.job);
        } else if ("gone" in change && own.delete(change.gone)) {
          send("gone", change.gone);
        }
      });
      let isOpen = true;
      const timer = setInterval(() => {
        send("alive", null);
        authenticate().catch((error: unknown) => {
          // While S3 does not answer, the stream has no news to protect.
          if (!isOpen || !(error instanceof Refusal)) return;
          end();
          controller.close();
        });
      }, KEEP_ALIVE_MS);
      end = () => {
        isOpen = false;
        stop();
        stopCluster();
        clearInterval(timer);
      };
      send("state", { now_unix_ms: Date.now(), jobs: index.visibleTo(owner) });
      const stopCluster = cluster.watch((status) => send("cluster", status));
    },
    cancel: () => end(),
  });
  return new Response(stream, {
    headers: {
      "content-type": "text/event-stream",
      "cache-control": "no-store",
      "x-accel-buffering": "no",
    },
  });
}
