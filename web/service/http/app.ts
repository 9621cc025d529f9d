// The HTTP application: middleware, static files, API routes and the event stream.

import type { BlockList } from "node:net";
import { ReadableStream as NodeStream } from "node:stream/web";
import { Hono } from "hono";
import type { Context, MiddlewareHandler } from "hono";
import { cors } from "hono/cors";
import type { Caller } from "../access/accounts.ts";
import { ApiError } from "../common/api-error.ts";
import { log } from "../common/log.ts";
import { limitOpenRequests, limitPipelining, limitRequestRate } from "../common/open-requests.ts";
import { getOrigin, identifyClient, isSecure } from "../common/proxies.ts";
import type { FileResponse, TextFile } from "../content/job-files.ts";
import { Empty } from "../model/schema.ts";
import type { ErrorBody } from "../model/schema.ts";
import { sha256 } from "../storage/ids.ts";
import type { Asset, Assets } from "./assets.ts";
import { auditRequests } from "./audit.ts";
import { buildOpenApi } from "./openapi.ts";
import { createQueryReader, MAX_BODY_BYTES, readBody } from "./request-body.ts";
import { isPlayback } from "./route.ts";
import type { Route, Services } from "./route.ts";
import { createRoutes } from "./routes.ts";
import { addOidcRoutes, authenticate, getBearerToken, isReadOnly } from "./session.ts";

const ANONYMOUS: Caller = { owner: "", grant: { epoch: 0 } };
/** The client shows each of these, and no other site may put them into a frame. */
const PAGES = ["/", "/videos/:job", "/streams", "/streams/:stream", "/links", "/cluster"];

export interface AppOptions extends Services {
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
    handleError(new ApiError(404, "not-found", "There is no such page."), context),
  );

  app.use(limitPipelining);
  app.use(identifyClient(options.proxies));
  app.use(auditRequests);
  // These routes use no credentials but the link, so any site may read them, also their errors.
  app.use("/api/shared/*", cors({ allowMethods: ["GET", "HEAD"], maxAge: 3600 }));
  app.use(protectBrowsers(buildContentSecurityPolicy(options.s3Origins)));

  // The health checks come before the limits, so that a busy service is not restarted.
  app.get("/healthz", (context) => context.text("ok\n"));
  app.get("/readyz", (context) =>
    options.isReady() ? context.text("ok\n") : context.text("stopping\n", 503),
  );

  app.use(limitOpenRequests);
  app.use("/api/*", limitRequestRate);

  addAssetRoutes(app, options);
  addOidcRoutes(app, options);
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
  ].join("; ");
}

/** Sets the security headers, and refuses changes that another web site requests. */
function protectBrowsers(contentSecurityPolicy: string): MiddlewareHandler {
  return async (context, next) => {
    // Setting a header after the handler would make Hono copy the body of every response.
    context.header("content-security-policy", `${contentSecurityPolicy}; frame-ancestors 'none'`);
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
    return handleError(new ApiError(503, "unavailable", message), context);
  }

  // To keep the connection open, Node would have to read the rest of the body.
  const isUnwelcome = error.status === 401 || error.status === 429;
  if (isUnwelcome && mayHaveLargeBody(context.req.raw)) context.header("connection", "close");
  if (error.retryAfterS) context.header("retry-after", String(error.retryAfterS));
  const body: ErrorBody = {
    code: error.code,
    error: error.message,
    is_retryable: error.isRetryable,
  };
  return context.json(body, error.status);
}

function addAssetRoutes(app: Hono, { assets, s3Origins }: AppOptions): void {
  app.on("GET", PAGES, (context) => serveAsset(context, assets.html, "no-cache"));
  app.get("/watch/:id/:secret", (context) => {
    // The player may be embedded, because it has nothing that acts for a user.
    context.header("content-security-policy", buildContentSecurityPolicy(s3Origins));
    return serveAsset(context, assets.html, "no-cache");
  });
  app.get("/assets/:file", (context) => {
    const asset = assets.files.get(context.req.param("file"));
    if (!asset) return context.notFound();
    return serveAsset(context, asset, "public, max-age=31536000, immutable");
  });
}

function addApiRoutes(app: Hono, options: AppOptions): void {
  const routes = createRoutes(options);
  const openApi = buildOpenApi(routes);
  app.get("/api/openapi.json", (context) =>
    context.json({ ...openApi, servers: [{ url: getOrigin(context) }] }),
  );

  for (const route of routes) {
    const readQuery = createQueryReader(route.query ?? Empty, isPlayback(route));
    app.on(route.method, [route.path], (context) =>
      handleRoute(context, route, readQuery, options),
    );
  }
}

async function handleRoute(
  context: Context,
  route: Route,
  readQuery: (context: Context) => unknown,
  options: AppOptions,
): Promise<Response> {
  const audit = context.get("audit");
  let caller = ANONYMOUS;
  if (route.access !== "public" && route.access !== "link") {
    caller = await authenticate(context, options, route.access === "session");
    audit.admit(caller);
  }

  const query = readQuery(context);
  // Base64 needs four characters for three bytes.
  const maxBodyBytes = MAX_BODY_BYTES + Math.ceil(((route.fileBytes ?? 0) * 4) / 3);
  const body =
    route.method === "GET" ? undefined : await readBody(context, route.body ?? Empty, maxBodyBytes);
  audit.addFields(body);

  const idempotencyKey = context.req.header("idempotency-key");
  const origin = getOrigin(context);
  const result = await route.handle({
    ...caller,
    parameter: (name) => context.req.param(name) ?? "",
    query: query as never,
    body: body as never,
    requestDigest: idempotencyKey
      ? sha256(JSON.stringify([caller.owner, idempotencyKey, body], sortKeys))
      : undefined,
    holdMemory: (bytes) => context.get("request").holdMemory(bytes),
    origin,
    s3Origin: options.s3Origins === "same" ? origin : undefined,
    audit,
    context,
  });
  if (route.response === "events") return result as Response;
  audit.addFields(result);

  if (route.response !== "file") {
    return sendText(context, { text: JSON.stringify(result), contentType: "application/json" });
  }
  return sendFile(context, result as FileResponse);
}

async function sendFile(context: Context, file: FileResponse): Promise<Response> {
  if ("text" in file) return sendText(context, file);
  if (context.req.method === "GET") return context.redirect(file.url, 303);

  // A redirect to a URL that is signed for HEAD would fail the clients that then GET that URL.
  return context.body(null, 200, await file.readHeaders());
}

/** A repeated request may have the keys of its metadata in another order. */
function sortKeys(_key: string, value: unknown): unknown {
  if (!value || typeof value !== "object" || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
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
