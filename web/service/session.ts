// The user, body and addresses of a request, and the sign-in routes.

import type { HttpBindings } from "@hono/node-server";
import type { Context, Hono } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";
import { z } from "zod";
import type { Accounts, Caller, Session } from "./accounts.ts";
import { Limiter } from "./limiter.ts";
import * as oidc from "./oidc.ts";
import { addressOf, isSecure, originOf } from "./proxies.ts";
import { Refusal } from "./api-error.ts";
import type { SharedSettings } from "./shared-settings.ts";
import type { Tokens } from "./tokens.ts";

const SIGNED_OUT = "You are signed out. Sign in again: running uploads continue.";
const NO_TOKEN = "This token is not valid, or has expired. Make a new one in the menu of the page.";
export const MAX_BODY = 64 * 1024;
/** Time that a person has to sign in on the provider's page. */
const PROVIDER_SECONDS = 600;

const SignIn = z.union([
  z.object({ user: z.string().max(100), password: z.string().max(1000) }),
  z.object({ token: z.string().max(200) }),
]);

const NewPassword = z.object({
  current: z.string().max(1000),
  password: z.string().min(8, "A password has at least 8 characters.").max(1000),
});

/** What is needed to identify a user. */
export interface Doors {
  accounts: Accounts;
  tokens: Tokens;
  settings: SharedSettings;
}

/** Calls from one address. An upload needs one per part, and a player one per segment. */
const calls = new Limiter(2000, 100);
/** Failed sign-ins from one address. */
const signIns = new Limiter(30, 0.5);

export function limitCalls(context: Context): void {
  calls.take(addressOf(context));
}

/** The token that a script sends instead of a cookie. Browsers do not add it by themselves. */
export function tokenOf(request: Request): string | undefined {
  return /^Bearer +(\S+)$/i.exec(request.headers.get("authorization") ?? "")?.[1];
}

/** Throws a refusal without a valid cookie or token. `isPersonal`: a token is not enough. */
export async function authenticate(
  context: Context,
  doors: Doors,
  isPersonal = false,
): Promise<Caller> {
  // Access that has just ended must not change anything.
  const skipsCache = !isReadOnly(context.req.raw);
  const token = tokenOf(context.req.raw);
  const caller =
    token === undefined
      ? await doors.accounts.authenticate(getCookie(context, cookieOf(context)), skipsCache)
      : await checkToken(token, doors, skipsCache);
  if (!caller) throw new Refusal(401, "signed-out", SIGNED_OUT);
  if (isPersonal && token !== undefined)
    throw new Refusal(403, "token-not-enough", "A token cannot do this. Sign in on the page.");

  context.get("request").setUser(caller.owner);
  return caller;
}

async function checkToken(
  token: string,
  { accounts, tokens }: Doors,
  skipsCache: boolean,
): Promise<Caller> {
  const caller = await tokens.find(token, skipsCache);
  const isValid =
    caller &&
    (await accounts.canSignIn(caller.owner, skipsCache)) &&
    !(await accounts.isRevoked(caller.owner, { epoch: caller.grant.epoch }));
  if (!isValid) throw new Refusal(401, "token-invalid", NO_TOKEN);
  return caller;
}

export function isReadOnly(request: Request): boolean {
  return request.method === "GET" || request.method === "HEAD";
}

/** Browsers accept the prefix `__Host-` only with https. */
function cookieOf(context: Context, name = "vp"): string {
  return isSecure(context) ? `__Host-${name}` : name;
}

function keep(context: Context, name: string, value: string, seconds: number): void {
  setCookie(context, cookieOf(context, name), value, {
    path: "/",
    httpOnly: true,
    sameSite: "Lax",
    secure: isSecure(context),
    maxAge: seconds,
  });
}

function keepSession(context: Context, { cookie, seconds }: Session): void {
  keep(context, "vp", cookie, seconds);
}

function forget(context: Context, name: string): void {
  deleteCookie(context, cookieOf(context, name), {
    path: "/",
    secure: isSecure(context),
  });
}

export function signInRoutes(app: Hono, doors: Doors): void {
  const { accounts, tokens, settings } = doors;
  app.get("/api/session", async (context) => {
    const caller = await accounts.authenticate(getCookie(context, cookieOf(context)));
    const user = caller?.owner ?? null;
    return context.json({ user, provider: (await settings.read()).oidc?.name ?? null });
  });
  app.post("/api/session", async (context) => {
    const address = addressOf(context);
    signIns.take(address);
    const body = (await readBody(context, SignIn)) as z.infer<typeof SignIn>;
    const session =
      "token" in body
        ? await accounts.signInOnce(body.token)
        : await accounts.signIn(body.user, body.password, address);
    signIns.giveBack(address);
    keepSession(context, session);
    return context.json({ user: session.user });
  });
  app.delete("/api/session", async (context) => {
    const caller = await accounts.authenticate(getCookie(context, cookieOf(context)), true);
    if (caller) await accounts.signOut(caller.owner);
    forget(context, "vp");
    return context.json({});
  });
  app.post("/api/session/password", async (context) => {
    const { owner: user } = await authenticate(context, doors, true);
    const body = (await readBody(context, NewPassword)) as z.infer<typeof NewPassword>;
    const address = addressOf(context);
    keepSession(context, await accounts.changePassword(user, body.current, body.password, address));
    // The revoked tokens would otherwise stay in the user's list.
    await tokens.endAll(user);
    return context.json({});
  });
  app.get("/api/session/oidc", (context) =>
    navigated(context, async () => {
      const { url, secrets } = await oidc.begin(await providerOf(settings), originOf(context));
      keep(context, "vp-oidc", secrets, PROVIDER_SECONDS);
      return url.href;
    }),
  );
  app.get(oidc.CALLBACK, (context) =>
    navigated(context, async () => {
      signIns.take(addressOf(context));
      const url = new URL(oidc.CALLBACK + new URL(context.req.url).search, originOf(context));
      const person = await oidc.finish(
        await providerOf(settings),
        url,
        getCookie(context, cookieOf(context, "vp-oidc")) ?? "",
      );
      forget(context, "vp-oidc");
      keepSession(context, await accounts.signInAs(person.name, person.identity));
      signIns.giveBack(addressOf(context));
      return "/";
    }),
  );
}

async function providerOf(
  settings: SharedSettings,
): Promise<NonNullable<Awaited<ReturnType<SharedSettings["read"]>>["oidc"]>> {
  const { oidc: provider } = await settings.read();
  if (!provider)
    throw new Refusal(404, "no-provider", "There is no sign-in service. Sign in with a password.");
  return provider;
}

/** Answers a browser that follows a link. The page shows why something was refused. */
async function navigated(context: Context, run: () => Promise<string>): Promise<Response> {
  try {
    return context.redirect(await run(), 303);
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    return context.redirect(`/#refused=${error.code}`, 303);
  }
}

/**
 * Undefined if there are more than `maxBytes`. It copies into one buffer, because a list of tiny
 * chunks would need many times their size.
 */
async function collect(
  chunks: AsyncIterable<Buffer>,
  maxBytes: number,
): Promise<Buffer | undefined> {
  const buffer = Buffer.allocUnsafe(maxBytes);
  let length = 0;
  for await (const chunk of chunks) {
    if (length + chunk.length > maxBytes) return undefined;
    length += chunk.copy(buffer, length);
  }
  return buffer.subarray(0, length);
}

async function readJson(context: Context, maxBytes: number): Promise<unknown> {
  const problem = `The body of this call can have at most ${maxBytes} bytes.`;
  const tooLarge = new Refusal(413, "too-large", `${problem} Send videos to S3 in parts.`);
  const bytes = Number(context.req.header("content-length") ?? maxBytes);
  if (bytes > maxBytes) throw tooLarge;
  context.get("request").holdContent(bytes);

  // The connection must stay open for a refusal.
  const chunks = (context.env as HttpBindings).incoming.iterator({ destroyOnReturn: false });
  try {
    const body = await collect(chunks, bytes);
    if (body) return JSON.parse(new TextDecoder().decode(body));
  } catch {
    throw new Refusal(400, "bad-request", "Expected a JSON body.");
  }
  throw tooLarge;
}

/** Authenticate first, if the route needs a user: a body holds memory while it arrives. */
export async function readBody(
  context: Context,
  type: z.ZodType,
  maxBytes = MAX_BODY,
): Promise<unknown> {
  const value = await readJson(context, maxBytes);
  const parsed = type.safeParse(value);
  if (parsed.success) return parsed.data;
  const issue = parsed.error.issues[0];
  throw new Refusal(
    400,
    "bad-request",
    `${issue?.path.join(".") || "body"}: ${issue?.message ?? "not valid"}`,
  );
}
