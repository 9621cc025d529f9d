// Authenticates requests, and serves the routes for signing in and out.

import type { Context, Hono } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";
import { z } from "zod";
import type { Accounts, Caller, Session } from "./accounts.ts";
import { ApiError } from "./api-error.ts";
import { RateLimiter } from "./limiter.ts";
import * as oidc from "./oidc.ts";
import { getClientAddress, getOrigin, isSecure } from "./proxies.ts";
import { MIN_PASSWORD_CHARACTERS } from "./records.ts";
import type { OidcSettings } from "./records.ts";
import { readBody } from "./request-body.ts";
import type { SharedSettings } from "./shared-settings.ts";
import type { Tokens } from "./tokens.ts";

const SIGNED_OUT = "You are signed out. Sign in again: running uploads continue.";
const SHORT_PASSWORD = `A password has at least ${MIN_PASSWORD_CHARACTERS} characters.`;
const INVALID_TOKEN =
  "This token is not valid, or has expired. Create a new one in the web app's menu.";

/** A person has this long to sign in at the OpenID provider. */
const OIDC_SIGN_IN_SECONDS = 600;

const SignIn = z.union([
  z.object({ user: z.string().max(100), password: z.string().max(1000) }),
  z.object({ token: z.string().max(200) }),
]);

const NewPassword = z.object({
  current: z.string().max(1000),
  password: z.string().min(MIN_PASSWORD_CHARACTERS, SHORT_PASSWORD).max(1000),
});

export interface AuthServices {
  accounts: Accounts;
  tokens: Tokens;
  settings: SharedSettings;
}

/** Limits requests per address. An upload needs one per part, and a player one per segment. */
const requestLimiter = new RateLimiter(2000, 100);
/** Limits failed sign-ins per address. */
const signInLimiter = new RateLimiter(30, 0.5);

export function limitRequestRate(context: Context): void {
  requestLimiter.take(getClientAddress(context));
}

/** The token that a script sends instead of a cookie. Browsers do not add it by themselves. */
export function getBearerToken(request: Request): string | undefined {
  return /^Bearer +(\S+)$/i.exec(request.headers.get("authorization") ?? "")?.[1];
}

/** Throws an `ApiError` without a valid cookie or token. `requiresSession` refuses all tokens. */
export async function authenticate(
  context: Context,
  services: AuthServices,
  requiresSession = false,
): Promise<Caller> {
  // Access that has just ended must not change anything.
  const skipsCache = !isReadOnly(context.req.raw);
  const token = getBearerToken(context.req.raw);
  const caller =
    token === undefined
      ? await services.accounts.authenticate(getCookie(context, getCookieName(context)), skipsCache)
      : await checkToken(token, services, skipsCache);
  if (!caller) throw new ApiError(401, "signed-out", SIGNED_OUT);
  context.get("audit").setCaller(caller);
  if (requiresSession && token !== undefined) {
    throw new ApiError(403, "token-not-enough", "A token cannot do this. Sign in to the web app.");
  }

  context.get("request").setUser(caller.owner);
  return caller;
}

async function checkToken(
  token: string,
  { accounts, tokens }: AuthServices,
  skipsCache: boolean,
): Promise<Caller> {
  const caller = await tokens.find(token, skipsCache);
  const isValid =
    caller &&
    (await accounts.canSignIn(caller.owner, skipsCache)) &&
    !(await accounts.isRevoked(caller.owner, { epoch: caller.grant.epoch }));
  if (!isValid) throw new ApiError(401, "token-invalid", INVALID_TOKEN);
  return caller;
}

export function isReadOnly(request: Request): boolean {
  return request.method === "GET" || request.method === "HEAD";
}

/** Browsers accept the prefix `__Host-` only with https. */
function getCookieName(context: Context, name = "vp"): string {
  return isSecure(context) ? `__Host-${name}` : name;
}

function storeCookie(context: Context, name: string, value: string, seconds: number): void {
  setCookie(context, getCookieName(context, name), value, {
    path: "/",
    httpOnly: true,
    sameSite: "Lax",
    secure: isSecure(context),
    maxAge: seconds,
  });
}

function storeSession(context: Context, { user, cookie, seconds }: Session): void {
  context.get("audit").user = user;
  storeCookie(context, "vp", cookie, seconds);
}

function clearCookie(context: Context, name: string): void {
  deleteCookie(context, getCookieName(context, name), {
    path: "/",
    secure: isSecure(context),
  });
}

export function addSessionRoutes(app: Hono, services: AuthServices): void {
  const { accounts, tokens, settings } = services;
  app.get("/api/session", async (context) => {
    const caller = await accounts.authenticate(getCookie(context, getCookieName(context)));
    const user = caller?.owner ?? null;
    return context.json({ user, provider: (await settings.find())?.oidc?.name ?? null });
  });

  app.post("/api/session", async (context) => {
    const address = getClientAddress(context);
    signInLimiter.take(address);
    const body = await readBody(context, SignIn);
    context.get("audit").details["method"] = "token" in body ? "link" : "password";
    const session =
      "token" in body
        ? await accounts.signInWithToken(body.token)
        : await signInWithPassword(context, accounts, body.user, body.password);
    signInLimiter.refund(address);
    storeSession(context, session);
    return context.json({ user: session.user });
  });

  app.delete("/api/session", async (context) => {
    const caller = await accounts.authenticate(getCookie(context, getCookieName(context)), true);
    context.get("audit").user = caller?.owner;
    if (caller) await accounts.signOut(caller.owner);
    clearCookie(context, "vp");
    return context.json({});
  });

  app.post("/api/session/password", async (context) => {
    const { owner: user } = await authenticate(context, services, true);
    const body = await readBody(context, NewPassword);
    const address = getClientAddress(context);
    storeSession(
      context,
      await accounts.changePassword(user, body.current, body.password, address),
    );
    // The revoked tokens would otherwise stay in the user's list.
    await tokens.revokeAll(user);
    return context.json({});
  });

  addOidcRoutes(app, services);
}

async function signInWithPassword(
  context: Context,
  accounts: Accounts,
  name: string,
  password: string,
): Promise<Session> {
  try {
    return await accounts.signIn(name, password, getClientAddress(context));
  } catch (error) {
    // An unknown name stays out of the audit log, because it may be a password in the wrong field.
    if (error instanceof ApiError && (await accounts.canSignIn(name)))
      context.get("audit").details["account"] = name;
    throw error;
  }
}

function addOidcRoutes(app: Hono, { accounts, settings }: AuthServices): void {
  app.get("/api/session/oidc", (context) =>
    redirectBrowser(context, async () => {
      const { url, secrets } = await oidc.begin(
        await requireOidcSettings(settings),
        getOrigin(context),
      );
      storeCookie(context, "vp-oidc", secrets, OIDC_SIGN_IN_SECONDS);
      return url.href;
    }),
  );

  app.get(oidc.CALLBACK_PATH, (context) =>
    redirectBrowser(context, async () => {
      const { details } = context.get("audit");
      details["method"] = "openid";
      signInLimiter.take(getClientAddress(context));
      const url = new URL(oidc.CALLBACK_PATH + new URL(context.req.url).search, getOrigin(context));
      const person = await oidc.finish(
        await requireOidcSettings(settings),
        url,
        getCookie(context, getCookieName(context, "vp-oidc")) ?? "",
        (name) => (details["account"] = name),
      );
      clearCookie(context, "vp-oidc");
      storeSession(context, await accounts.signInWithOidc(person.name, person.identity));
      signInLimiter.refund(getClientAddress(context));
      return "/";
    }),
  );
}

async function requireOidcSettings(settings: SharedSettings): Promise<OidcSettings> {
  const { oidc: provider } = await settings.read();
  if (!provider) {
    throw new ApiError(404, "no-provider", "There is no sign-in service. Sign in with a password.");
  }
  return provider;
}

/** Redirects to the target, or after an error to the web app, which explains the error's code. */
async function redirectBrowser(
  context: Context,
  getTarget: () => Promise<string>,
): Promise<Response> {
  try {
    return context.redirect(await getTarget(), 303);
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    context.get("audit").error = error;
    return context.redirect(`/#refused=${error.code}`, 303);
  }
}
