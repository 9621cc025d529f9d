// Records changes, sign-ins and refusals in the audit log. The middleware is around all routes, so
// a new one is recorded without any change here.

import type { Context, MiddlewareHandler } from "hono";
import { matchedRoutes } from "hono/route";
import type { Caller } from "../access/accounts.ts";
import { writeEntry, writeRefusal } from "../access/audit-log.ts";
import { CALLBACK_PATH } from "../access/oidc.ts";
import { ApiError } from "../common/api-error.ts";
import { RateLimiter } from "../common/limiter.ts";

declare module "hono" {
  interface ContextVariableMap {
    audit: AuditedRequest;
  }
}

const OIDC_CALLBACK = `GET ${CALLBACK_PATH}`;
/** An upload makes thousands of these calls, which only sign a URL. */
const SIGN_PART = "POST /api/uploads/:upload/parts";

/** Any other route appears with its method and pattern. The words follow those of `vpctl`. */
const ACTIONS: Record<string, string> = {
  [OIDC_CALLBACK]: "sign in",
  "POST /api/session": "sign in",
  "DELETE /api/session": "sign out",
  "POST /api/session/password": "password change",
  "POST /api/tokens": "tokens create",
  "DELETE /api/tokens/:token": "tokens delete",
  "POST /api/streams": "streams create",
  "PATCH /api/streams/:stream": "streams set",
  "POST /api/streams/:stream/key": "streams replace-key",
  "POST /api/streams/:stream/exports": "streams export",
  "DELETE /api/streams/:stream": "streams delete",
  "POST /api/streams/:stream/share": "streams share",
  "DELETE /api/streams/:stream/share": "streams unshare",
  "POST /api/watermarks": "watermarks add",
  "POST /api/subtitles": "subtitles add",
  "POST /api/uploads": "uploads begin",
  "POST /api/uploads/:upload/complete": "uploads complete",
  "DELETE /api/uploads/:upload": "uploads abort",
  "DELETE /api/uploads": "uploads abort-all",
  "POST /api/jobs": "jobs import",
  "POST /api/jobs/:job/cancel": "jobs cancel",
  "POST /api/jobs/:job/retry": "jobs retry",
  "POST /api/jobs/:job/subtitles": "jobs subtitles",
  "DELETE /api/jobs/:job": "jobs delete",
  "POST /api/jobs/:job/share": "jobs share",
  "DELETE /api/jobs/:job/share": "jobs unshare",
};

/** Bodies and responses also hold passwords, keys and links, so only these fields are copied. */
const SAFE_FIELDS = [
  "job",
  "id",
  "name",
  "file",
  "recipe",
  "bytes",
  "days",
  "keep_s",
  "keep_rows_s",
  "source",
  "destination",
  "includes_archive",
  "are_links_kept",
];
/** A parameter is copied only if it is an id, because a client may send the secret by mistake. */
const SAFE_PARAMETERS: Record<string, RegExp> = {
  job: /^[0-9a-f]{20}$/,
  id: /^([0-9a-f]{20}|[0-9a-f]{12})$/,
  stream: /^[0-9a-f]{12}$/,
  token: /^[0-9a-f]{64}$/,
};
/** Besides status 403, these codes refuse a read. Another user's job is reported as unknown. */
const REFUSED_READS = ["token-invalid", "job-unknown", "not-shared"];

/** No change may be left out of the log, so a user must not make more than the archive takes. */
const changeLimiter = new RateLimiter(1000, 5);

/** Collects what the handlers learn about a request. */
export class AuditedRequest {
  user: string | undefined;
  /** A handler sets this if it answers an error with a redirect. */
  error: Error | undefined;
  readonly details: Record<string, string> = {};
  readonly #route: string;
  readonly #isChange: boolean;
  #isAdmitted = false;

  constructor(method: string, pattern: string) {
    this.#route = `${method} ${pattern}`;
    this.#isChange = method === "GET" ? this.#route === OIDC_CALLBACK : this.#route !== SIGN_PART;
  }

  setCaller({ owner, grant }: Caller): void {
    this.user = owner;
    if (grant.token) this.details["with_token"] = grant.token;
  }

  /** Throws a 429 error if this is a change, and its caller has made too many. */
  admit({ owner, grant }: Caller): void {
    if (!this.#isChange) return;
    // Tokens count separately, so that a stolen one cannot keep its owner from deleting it.
    changeLimiter.take(`${owner} ${grant.token ? "token" : "session"}`);
    this.#isAdmitted = true;
  }

  /** Copies the harmless fields of a body or a response. */
  addFields(source: unknown): void {
    for (const name of SAFE_FIELDS) {
      const value = (source as Record<string, unknown> | undefined)?.[name];
      if (["string", "number", "boolean"].includes(typeof value)) {
        this.details[name] ??= String(value);
      }
    }
  }

  finish(context: Context): void {
    const error = this.error ?? context.error;
    if (!this.#isChange && !isRefusedRead(error)) return;

    const { address, proxy } = context.get("client");
    const action = ACTIONS[this.#route] ?? this.#route;
    const outcome = getOutcome(error);
    const entry = { user: this.user, address, proxy, action, outcome, details: this.details };

    // An admitted change that has failed may still have done a part of its work.
    const mayHaveChanged = this.#isAdmitted || (this.user !== undefined && !error);
    if (mayHaveChanged) writeEntry(entry);
    else writeRefusal(entry);
  }
}

function isRefusedRead(error: Error | undefined): boolean {
  return error instanceof ApiError && (error.status === 403 || REFUSED_READS.includes(error.code));
}

function getOutcome(error: Error | undefined): string {
  if (!error) return "ok";
  return error instanceof ApiError ? error.code : "unavailable";
}

export const auditRequests: MiddlewareHandler = async (context, next) => {
  // The entry names the route's pattern, because a path can contain the secret of a share link.
  const route = matchedRoutes(context).find(({ method }) => method !== "ALL");
  if (!route) return next();

  const audit = new AuditedRequest(route.method, route.path);
  context.set("audit", audit);

  // Hono gives a middleware only the parameters of its own pattern.
  const names = route.path.split("/");
  const values = context.req.path.split("/");
  for (const [name, format] of Object.entries(SAFE_PARAMETERS)) {
    const value = values[names.indexOf(`:${name}`)] ?? "";
    if (format.test(value)) audit.details[name] = value;
  }

  await next();
  audit.finish(context);
};
