// Live changes for one page, as server-sent events: first the first page of jobs, then each change.
// A page that reconnects gets the first page again. So it misses nothing, and events need no ids.

import type { Context } from "hono";
import type { Caller } from "./accounts.ts";
import type { ClusterWatch } from "./cluster.ts";
import { FRESH_MS } from "./job-index.ts";
import type { JobIndex } from "./job-index.ts";
import { Capacity } from "./limiter.ts";
import { log } from "./log.ts";
import { Refusal } from "./api-error.ts";
import type { Job } from "./schema.ts";

/** After 30 s without an event, the page reconnects (page/live.ts). */
const KEEP_ALIVE_MS = 10_000;
/** After this time, a page shows that a link was made through another instance of the service. */
const CLOSED_MS = 60_000;
/** A proxy can keep a stream open for a client that has gone. So the client must renew it. */
const RENEW_MS = 5 * 60_000;
/** A stream ends when so many events wait for its client. A job's event has about 1 kB. */
const MAX_QUEUED_EVENTS = 500;

/** Each visible browser tab has one. */
const streamsPerUser = new Capacity(20);

type Send = (event: string, data: unknown) => void;

/** `authenticate` returns the user. The stream ends when it throws a refusal. */
export async function eventStream(
  context: Context,
  index: JobIndex,
  cluster: ClusterWatch,
  authenticate: () => Promise<Caller>,
): Promise<Response> {
  // Hono answers HEAD with the handler of GET.
  if (context.req.method !== "GET") {
    context.header("allow", "GET");
    throw new Refusal(405, "method-not-allowed", "Use GET to follow the events.");
  }
  const { owner } = await authenticate();
  const request = context.get("request");
  request.hold(streamsPerUser, owner, 1);
  const first = await index.page(owner);

  const queue = new EventQueue();
  const { send, end } = queue;
  void request.closed.then(end);
  send("state", first);

  const stopJobs = followJobs(index, owner, first.jobs, send);
  const stopCluster = cluster.watch((status) => send("cluster", status));
  const keepAlive = setInterval(() => {
    send("alive", null);
    authenticate().catch((error: unknown) => {
      // While S3 does not answer, the stream has no news to protect.
      if (error instanceof Refusal) end();
    });
  }, KEEP_ALIVE_MS);
  void queue.ended.then(() => {
    stopJobs();
    stopCluster();
    clearInterval(keepAlive);
  });

  return context.body(queue.body, 200, {
    "content-type": "text/event-stream",
    "x-accel-buffering": "no",
  });
}

/** The events that wait for a client. It ends by itself when it is full or must be renewed. */
export class EventQueue {
  /** Undefined after the end. */
  #controller: ReadableStreamDefaultController<Uint8Array> | undefined;
  readonly #ending = Promise.withResolvers<void>();
  readonly ended = this.#ending.promise;
  readonly body = new ReadableStream<Uint8Array>(
    {
      start: (controller) => void (this.#controller = controller),
      cancel: () => this.#detach(),
    },
    { highWaterMark: MAX_QUEUED_EVENTS },
  );
  readonly #renewal = setTimeout(() => {
    this.send("renew", null);
    this.end();
  }, RENEW_MS);

  readonly send: Send = (event, data) => {
    if ((this.#controller?.desiredSize ?? 0) <= 0) return this.end();
    this.#controller?.enqueue(Buffer.from(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`));
  };

  readonly end = (): void => {
    this.#controller?.close();
    this.#detach();
  };

  #detach(): void {
    this.#controller = undefined;
    clearTimeout(this.#renewal);
    this.#ending.resolve();
  }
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
