// Live changes for one page, as server-sent events: first the first page of jobs, then each change.
// A page that reconnects gets the first page again. So it misses nothing, and events need no ids.

import type { ClusterWatch } from "./cluster.ts";
import { FRESH_MS } from "./job-index.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { Refusal } from "./refusal.ts";
import type { Job } from "./schema.ts";

/** After 30 s without an event, the page reconnects (page/live.ts). */
const KEEP_ALIVE_MS = 10_000;
/** After this time, a page shows that a link was made through another instance of the service. */
const CLOSED_MS = 60_000;

type Send = (event: string, data: unknown) => void;

/** `authenticate` returns the user. The stream ends when it throws a refusal. */
export async function eventStream(
  index: JobIndex,
  cluster: ClusterWatch,
  authenticate: () => Promise<string>,
): Promise<Response> {
  const owner = await authenticate();
  const encoder = new TextEncoder();
  const first = await index.page(owner);
  let end = (): void => undefined;
  const stream = new ReadableStream<Uint8Array>({
    start(controller) {
      let isOpen = true;
      const send: Send = (event, data) => {
        const text = `event: ${event}\ndata: ${JSON.stringify(data)}\n\n`;
        if (isOpen) controller.enqueue(encoder.encode(text));
      };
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
        stopJobs();
        stopCluster();
        clearInterval(timer);
      };
      send("state", first);
      const stopJobs = followJobs(index, owner, first.jobs, send);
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

/** Sends each change of the user's first page, until the returned function is called. */
function followJobs(index: JobIndex, user: string, first: Job[], send: Send): () => void {
  const textsOf = (jobs: Job[]) => new Map(jobs.map((job) => [job.job, JSON.stringify(job)]));
  let sent = textsOf(first);
  const compare = async () => {
    const { jobs } = await index.page(user, undefined, CLOSED_MS);
    const texts = textsOf(jobs);
    for (const job of jobs) if (texts.get(job.job) !== sent.get(job.job)) send("job", job);
    // These were deleted, or have ended, or newer jobs have taken their place.
    for (const id of sent.keys().filter((id) => !texts.has(id))) {
      const job = await index.job(id);
      if (job) send("job", job);
      else send("gone", id);
    }
    sent = texts;
  };
  let [isOver, isFailing] = [false, false];
  let news = Promise.withResolvers<void>();
  const stop = index.watch(() => news.resolve());
  void (async () => {
    while (!isOver) {
      // All pages share the reads of the index, so most comparisons cost no request.
      const timer = setTimeout(news.resolve, FRESH_MS);
      await news.promise;
      clearTimeout(timer);
      news = Promise.withResolvers();
      try {
        if (!isOver) await compare();
        isFailing = false;
      } catch (error) {
        if (!isFailing) log.warn("S3 does not answer, the page shows old states", { error });
        isFailing = true;
      }
    }
  })();
  return () => {
    isOver = true;
    stop();
  };
}
