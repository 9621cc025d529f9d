// The HTTP application: middleware, static files, API routes and the event stream.

import type { BlockList } from "node:net";
import { ReadableStream as NodeStream } from "node:stream/web";
import { Hono } from "hono";
import type { Context, MiddlewareHandler } from "hono";
import type { Caller } from "./accounts.ts";
import { ApiError } from "./api-error.ts";
import type { Asset, Assets } from "./assets.ts";
import { auditRequests } from "./audit.ts";
import { MAX_IMAGE_BYTES } from "./edits.ts";
import { streamEvents } from "./events.ts";
import type { TextFile } from "./job-files.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { limitOpenRequests, limitPipelining } from "./open-requests.ts";
import { buildOpenApi } from "./openapi.ts";
import { getOrigin, identifyClient, isSecure } from "./proxies.ts";
import { MAX_BODY_BYTES, readBody } from "./request-body.ts";
import type { Route, Services } from "./route.ts";
import { createRoutes } from "./routes.ts";
import type { ErrorBody } from "./schema.ts";
import {
  addSessionRoutes,
  authenticate,
  getBearerToken,
  isReadOnly,
  limitRequestRate,
} from "./session.ts";
import type { AuthServices } from "./session.ts";

/** Base64 needs four characters for three bytes. */
const MAX_WATERMARK_BODY = MAX_BODY_BYTES + Math.ceil((MAX_IMAGE_BYTES * 4) / 3);
const ANONYMOUS: Caller = { owner: "", grant: { epoch: 0 } };

export interface AppOptions extends Services, AuthServices {
  index: JobIndex;
  assets: Assets;
  /**
   * The origins at which browsers reach the buckets, or "same" if a load balancer serves them at
   * the web app's own origin.
   */
  s3Origins: string[] | "same";
  /** Only these load balancers are trusted to set the X-Forwarded headers. */
  proxies: BlockList;
  /** Returns false while the service is shutting down. */
  isReady: () => boolean;
}

export function createApp(options: AppOptions): Hono {
  const app = new Hono();
  app.onError(handleError);
  app.notFound((context) =>
    context.json({ code: "not-found", error: "There is no such page." } satisfies ErrorBody, 404),
  );

  app.use(limitPipelining);
  app.use(identifyClient(options.proxies));
  app.use(auditRequests);
  app.use(protectBrowsers(buildContentSecurityPolicy(options.s3Origins)));

  // The health checks come before the limits, so that a busy service is not restarted.
  app.get("/healthz", (context) => context.text("ok\n"));
  app.get("/readyz", (context) =>
    options.isReady() ? context.text("ok\n") : context.text("stopping\n", 503),
  );

  app.use(limitOpenRequests);
  app.use("/api/*", async (context, next) => {
    limitRequestRate(context);
    await next();
  });

  addAssetRoutes(app, options.assets);
  addSessionRoutes(app, options);
  addApiRoutes(app, options);
  return app;
}

function buildContentSecurityPolicy(s3Origins: AppOptions["s3Origins"]): string {
  const s3 = s3Origins === "same" ? "" : ` ${[...new Set(s3Origins)].join(" ")}`;
  return [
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
}

/** Sets the security headers, and refuses changes that another web site requests. */
function protectBrowsers(contentSecurityPolicy: string): MiddlewareHandler {
  return async (context, next) => {
    // Setting a header after the handler would make Hono copy the body of every response.
    context.header("content-security-policy", contentSecurityPolicy);
    context.header("x-content-type-options", "nosniff");
    context.header("referrer-policy", "no-referrer");
    context.header("cross-origin-opener-policy", "same-origin");
    if (isSecure(context)) context.header("strict-transport-security", "max-age=31536000");
    context.header("cache-control", "no-store");

    if (isCrossSite(context.req.raw)) {
      throw new ApiError(403, "cross-site", "This request came from another web site.");
    }
    await next();
  };
}

function handleError(error: Error, context: Context): Response {
  if (!(error instanceof ApiError)) {
    // Logs are archived, so they must not contain the secret of a share link.
    const path = context.req.path.replace(/(\/shared\/[^/]+\/)[^/]+/, "$1[redacted]");
    log.error("a request failed", { method: context.req.method, path, error });
    const message = "The storage does not answer. The page tries again by itself.";
    return context.json({ code: "unavailable", error: message } satisfies ErrorBody, 503);
  }

  // To keep the connection open, Node would have to read the rest of the body.
  const isUnwelcome = error.status === 401 || error.status === 429;
  if (isUnwelcome && mayHaveLargeBody(context.req.raw)) context.header("connection", "close");
  if (error.retryAfterS) context.header("retry-after", String(error.retryAfterS));
  return context.json({ code: error.code, error: error.message } satisfies ErrorBody, error.status);
}

function addAssetRoutes(app: Hono, assets: Assets): void {
  app.get("/", (context) => serveAsset(context, assets.html, "no-cache"));
  app.get("/watch/:job/:secret", (context) => serveAsset(context, assets.html, "no-cache"));
  app.get("/assets/:file", (context) => {
    const asset = assets.files.get(context.req.param("file"));
    if (!asset) return context.notFound();
    return serveAsset(context, asset, "public, max-age=31536000, immutable");
  });
}

function addApiRoutes(app: Hono, options: AppOptions): void {
  const routes = createRoutes(options);
  const openApi = buildOpenApi(routes);

  app.get("/api/openapi.json", (context) => context.json(openApi));
  app.get("/api/events", (context) =>
    streamEvents(context, options, () => authenticate(context, options)),
  );
  for (const route of routes) {
    app.on(route.method, [route.path], (context) => handleRoute(context, route, options));
  }
}

async function handleRoute(context: Context, route: Route, options: AppOptions): Promise<Response> {
  const caller = route.isPublic
    ? ANONYMOUS
    : await authenticate(context, options, route.requiresSession);
  const audit = context.get("audit");
  audit.admit(caller);

  const maxBodyBytes = route.path === "/api/watermarks" ? MAX_WATERMARK_BODY : MAX_BODY_BYTES;
  const body = route.body && (await readBody(context, route.body, maxBodyBytes));
  audit.addFields(body);

  const result = await route.handle({
    ...caller,
    s3Origin: options.s3Origins === "same" ? getOrigin(context) : undefined,
    parameter: (name) => context.req.param(name) ?? "",
    query: (name) => context.req.query(name),
    holdMemory: (bytes) => context.get("request").holdMemory(bytes),
    body: body as never,
    audit,
  });
  audit.addFields(result);

  if (route.response !== "file") {
    return sendText(context, { text: JSON.stringify(result), contentType: "application/json" });
  }
  if (typeof result === "string") return context.redirect(result, 303);
  return sendText(context, result as TextFile);
}

function mayHaveLargeBody({ headers }: Request): boolean {
  return headers.has("transfer-encoding") || Number(headers.get("content-length")) > MAX_BODY_BYTES;
}

/** Counts the response against the memory limits, because it is held until the client reads it. */
function sendText(context: Context, { text, contentType }: TextFile): Response {
  const chunks = typeof text === "string" ? [text] : text;
  const bytes = chunks.reduce((sum, chunk) => sum + Buffer.byteLength(chunk), 0);
  // A change that has been made can no longer be refused.
  if (isReadOnly(context.req.raw)) context.get("request").holdContent(bytes);

  const body = typeof text === "string" ? text : (NodeStream.from(text) as ReadableStream);
  return context.body(body, 200, { "content-type": contentType, "content-length": String(bytes) });
}

/** Only browsers say where a request comes from, but other clients have no cookies to misuse. */
function isCrossSite(request: Request): boolean {
  if (isReadOnly(request) || getBearerToken(request) !== undefined) return false;
  const site = request.headers.get("sec-fetch-site");
  if (site) return site !== "same-origin" && site !== "none";
  const origin = request.headers.get("origin");
  return origin !== null && URL.parse(origin)?.host !== request.headers.get("host");
}

function serveAsset(context: Context, asset: Asset, cacheControl: string): Response {
  const headers = {
    "content-type": asset.type,
    "cache-control": cacheControl,
    vary: "accept-encoding",
  };

  const accepted = context.req.header("accept-encoding") ?? "";
  if (accepted.includes("br")) {
    return context.body(asset.brotli, 200, { ...headers, "content-encoding": "br" });
  }
  if (accepted.includes("gzip")) {
    return context.body(asset.gzip, 200, { ...headers, "content-encoding": "gzip" });
  }
  return context.body(asset.body, 200, headers);
}
