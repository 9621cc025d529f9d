// HTTP: security headers, the page's files, the routes of the API, live events.

import type { BlockList } from "node:net";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import type { Context } from "hono";
import type { TextFile } from "./actions.ts";
import type { Assets, Asset } from "./assets.ts";
import { eventStream } from "./events.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { openapi } from "./openapi.ts";
import { findClient, isSecure, originOf } from "./proxies.ts";
import { Refusal } from "./refusal.ts";
import { publicRoutes, routes } from "./routes.ts";
import type { Services } from "./routes.ts";
import type { Fault } from "./schema.ts";
import { MAX_IMAGE_BYTES } from "./edits.ts";
import { limitCalls, MAX_BODY, readBody, signInRoutes, tokenOf, userOf } from "./session.ts";
import type { Doors } from "./session.ts";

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

  app.use(findClient(options.proxies));
  app.use(async (context, next) => {
    if (isCrossSite(context.req.raw))
      throw new Refusal(403, "cross-site", "This request came from another web site.");
    await next();
    context.header("content-security-policy", policy);
    context.header("x-content-type-options", "nosniff");
    context.header("referrer-policy", "no-referrer");
    context.header("cross-origin-opener-policy", "same-origin");
    if (isSecure(context)) context.header("strict-transport-security", "max-age=31536000");
    if (!context.res.headers.has("cache-control")) context.header("cache-control", "no-store");
  });

  app.use("/api/*", async (context, next) => {
    limitCalls(context);
    await next();
  });
  app.use("/api/*", (context, next) => {
    // Base64 needs four characters for three bytes.
    const image = context.req.path === "/api/watermarks" ? Math.ceil((MAX_IMAGE_BYTES * 4) / 3) : 0;
    const maxSize = MAX_BODY + image;
    const onError = () => {
      const problem = `The body of this call can have at most ${maxSize} bytes.`;
      throw new Refusal(413, "too-large", `${problem} Send videos to S3 in parts.`);
    };
    return bodyLimit({ maxSize, onError })(context, next);
  });

  app.onError((error, context) => {
    if (error instanceof Refusal) {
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
  app.get("/healthz", (context) => context.text("ok\n"));
  app.get("/readyz", (context) =>
    options.isReady() ? context.text("ok\n") : context.text("stopping\n", 503),
  );

  const open = publicRoutes(options);
  const table = [...routes(options), ...open];
  const description = openapi(table);
  app.get("/api/openapi.json", (context) => context.json(description));
  signInRoutes(app, options);
  app.get("/api/events", (context) =>
    eventStream(index, options.cluster, () => userOf(context, options)),
  );
  for (const route of table) {
    app.on(route.method, [route.path], async (context) => {
      const call = {
        owner: open.includes(route) ? "" : await userOf(context, options, route.isPersonal),
        s3: isSameOrigin ? originOf(context) : undefined,
        parameter: (name: string) => context.req.param(name) ?? "",
        query: (name: string) => context.req.query(name),
        body: (route.body ? await readBody(context, route.body) : undefined) as never,
      };
      const answer = await route.run(call);
      if (route.answer !== "file") return context.json(answer as object);
      if (typeof answer === "string") return context.redirect(answer, 303);
      const { text, contentType } = answer as TextFile;
      return context.body(text, 200, { "content-type": contentType });
    });
  }
  return app;
}

/**
 * Browsers send the origin of a request. Other programs do not, but they have no cookies to misuse.
 */
function isCrossSite(request: Request): boolean {
  if (request.method === "GET" || request.method === "HEAD" || tokenOf(request) !== undefined)
    return false;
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
