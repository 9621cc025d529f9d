// HTTP: security headers, the page's files, the routes of the API, live events.

import type { BlockList } from "node:net";
import { ReadableStream as NodeStream } from "node:stream/web";
import { Hono } from "hono";
import type { Context } from "hono";
import type { Caller } from "./accounts.ts";
import type { TextFile } from "./actions.ts";
import type { Assets, Asset } from "./assets.ts";
import { eventStream } from "./events.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { limitOpenRequests, limitPipelining } from "./open-requests.ts";
import { openapi } from "./openapi.ts";
import { findClient, isSecure, originOf } from "./proxies.ts";
import { Refusal } from "./api-error.ts";
import { publicRoutes, routes } from "./routes.ts";
import type { Services } from "./routes.ts";
import type { Fault } from "./schema.ts";
import { MAX_IMAGE_BYTES } from "./edits.ts";
import {
  authenticate,
  isReadOnly,
  limitCalls,
  MAX_BODY,
  readBody,
  signInRoutes,
  tokenOf,
} from "./session.ts";
import type { Doors } from "./session.ts";

/** Base64 needs four characters for three bytes. */
const MAX_WATERMARK_BODY = MAX_BODY + Math.ceil((MAX_IMAGE_BYTES * 4) / 3);
const ANONYMOUS: Caller = { owner: "", grant: { epoch: 0 } };

export interface AppOptions extends Services, Doors {
  index: JobIndex;
  assets: Assets;
  /**
   * Origins of the buckets, for uploads and playback. "same": a load balancer serves them at the
   * page's own address.
   */
  s3Origins: string[] | "same";
  /** The addresses of load balancers. */
  proxies: BlockList;
  /** False while the service is stopping. */
  isReady: () => boolean;
}

export function createApp(options: AppOptions): Hono {
  const { index, assets } = options;
  const app = new Hono();
  const isSameOrigin = options.s3Origins === "same";
  const s3 = isSameOrigin ? "" : ` ${[...new Set(options.s3Origins)].join(" ")}`;
  const policy = [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    `img-src 'self'${s3}`,
    // hls.js hands a video to the player as a blob.
    `media-src 'self' blob:${s3}`,
    `connect-src 'self'${s3}`,
    "base-uri 'none'",
    "form-action 'self'",
    "frame-ancestors 'none'",
  ].join("; ");

  app.use(limitPipelining);
  app.use(findClient(options.proxies));
  app.use(async (context, next) => {
    // A header that is set after the handler would make Hono copy the body of each answer.
    context.header("content-security-policy", policy);
    context.header("x-content-type-options", "nosniff");
    context.header("referrer-policy", "no-referrer");
    context.header("cross-origin-opener-policy", "same-origin");
    if (isSecure(context)) context.header("strict-transport-security", "max-age=31536000");
    context.header("cache-control", "no-store");
    if (isCrossSite(context.req.raw))
      throw new Refusal(403, "cross-site", "This request came from another web site.");
    await next();
  });

  // The probes come before the limits, so that a busy service is not restarted.
  app.get("/healthz", (context) => context.text("ok\n"));
  app.get("/readyz", (context) =>
    options.isReady() ? context.text("ok\n") : context.text("stopping\n", 503),
  );

  app.use(limitOpenRequests);
  app.use("/api/*", async (context, next) => {
    limitCalls(context);
    await next();
  });

  app.onError((error, context) => {
    if (error instanceof Refusal) {
      // To keep the connection, Node would read the rest of the body.
      const isUnwelcome = error.status === 401 || error.status === 429;
      if (isUnwelcome && mayHaveLargeBody(context.req.raw)) context.header("connection", "close");
      if (error.retryAfterS) context.header("retry-after", String(error.retryAfterS));
      return context.json({ code: error.code, error: error.message } satisfies Fault, error.status);
    }
    log.error("a request failed", { method: context.req.method, path: context.req.path, error });
    return context.json(
      {
        code: "unavailable",
        error: "The storage does not answer. The page tries again by itself.",
      } satisfies Fault,
      503,
    );
  });
  app.notFound((context) =>
    context.json({ code: "not-found", error: "There is no such page." } satisfies Fault, 404),
  );

  app.get("/", (context) => serve(context, assets.html, "no-cache"));
  app.get("/watch/:job/:secret", (context) => serve(context, assets.html, "no-cache"));
  app.get("/assets/:file", (context) => {
    const asset = assets.files.get(context.req.param("file"));
    return asset
      ? serve(context, asset, "public, max-age=31536000, immutable")
      : context.notFound();
  });

  const open = publicRoutes(options);
  const table = [...routes(options), ...open];
  const description = openapi(table);
  app.get("/api/openapi.json", (context) => context.json(description));
  signInRoutes(app, options);
  app.get("/api/events", (context) =>
    eventStream(context, index, options.cluster, () => authenticate(context, options)),
  );
  for (const route of table) {
    const maxBytes = route.path === "/api/watermarks" ? MAX_WATERMARK_BODY : MAX_BODY;
    app.on(route.method, [route.path], async (context) => {
      const caller = open.includes(route)
        ? ANONYMOUS
        : await authenticate(context, options, route.isPersonal);
      const call = {
        ...caller,
        s3: isSameOrigin ? originOf(context) : undefined,
        parameter: (name: string) => context.req.param(name) ?? "",
        query: (name: string) => context.req.query(name),
        body: (route.body ? await readBody(context, route.body, maxBytes) : undefined) as never,
      };
      const answer = await route.run(call);
      if (route.answer !== "file")
        return sendText(context, { text: JSON.stringify(answer), contentType: "application/json" });
      if (typeof answer === "string") return context.redirect(answer, 303);
      return sendText(context, answer as TextFile);
    });
  }
  return app;
}

function mayHaveLargeBody({ headers }: Request): boolean {
  return headers.has("transfer-encoding") || Number(headers.get("content-length")) > MAX_BODY;
}

/** The answer stays in memory until the client has read it. */
function sendText(context: Context, { text, contentType }: TextFile): Response {
  const chunks = typeof text === "string" ? [text] : text;
  const bytes = chunks.reduce((sum, chunk) => sum + Buffer.byteLength(chunk), 0);
  // A change that has been made can no longer be refused.
  if (isReadOnly(context.req.raw)) context.get("request").holdContent(bytes);

  const body = typeof text === "string" ? text : (NodeStream.from(text) as ReadableStream);
  return context.body(body, 200, { "content-type": contentType, "content-length": String(bytes) });
}

/**
 * Browsers send the origin of a request. Other programs do not, but they have no cookies to misuse.
 */
function isCrossSite(request: Request): boolean {
  if (isReadOnly(request) || tokenOf(request) !== undefined) return false;
  const site = request.headers.get("sec-fetch-site");
  if (site) return site !== "same-origin" && site !== "none";
  const origin = request.headers.get("origin");
  return origin !== null && URL.parse(origin)?.host !== request.headers.get("host");
}

function serve(context: Context, asset: Asset, cache: string): Response {
  const accepted = context.req.header("accept-encoding") ?? "";
  const encoding = accepted.includes("br") ? "br" : accepted.includes("gzip") ? "gzip" : undefined;
  const body = encoding === "br" ? asset.brotli : encoding === "gzip" ? asset.gzip : asset.body;
  return context.body(body, 200, {
    "content-type": asset.type,
    "cache-control": cache,
    vary: "accept-encoding",
    ...(encoding ? { "content-encoding": encoding } : {}),
  });
}
