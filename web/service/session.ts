// The user, body and addresses of a request, and the sign-in routes.

import type { Context, Hono } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";
import { z } from "zod";
import type { Accounts, Session } from "./accounts.ts";
import { Limiter } from "./limiter.ts";
import * as oidc from "./oidc.ts";
import { addressOf, isSecure, originOf } from "./proxies.ts";
import { Refusal } from "./refusal.ts";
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

/** `isPersonal`: a token is not enough. */
export async function userOf(
  context: Context,
  { accounts, tokens }: Doors,
  isPersonal = false,
): Promise<string> {
  const token = tokenOf(context.req.raw);
  if (token === undefined) {
    const user = await accounts.user(getCookie(context, cookieOf(context)));
    if (!user) throw new Refusal(401, "signed-out", SIGNED_OUT);
    return user;
  }
  const user = await tokens.user(token);
  if (!user || !(await accounts.canSignIn(user))) throw new Refusal(401, "token-invalid", NO_TOKEN);
  if (isPersonal)
    throw new Refusal(403, "token-not-enough", "A token cannot do this. Sign in on the page.");
  return user;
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
    const user = (await accounts.user(getCookie(context, cookieOf(context)))) ?? null;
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
    const user = await accounts.user(getCookie(context, cookieOf(context)));
    if (user) await accounts.signOut(user);
    forget(context, "vp");
    return context.json({});
  });
  app.post("/api/session/password", async (context) => {
    const user = await userOf(context, doors, true);
    const body = (await readBody(context, NewPassword)) as z.infer<typeof NewPassword>;
    const address = addressOf(context);
    keepSession(context, await accounts.changePassword(user, body.current, body.password, address));
    // A person who knew the old password may have created tokens.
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
      const url = new URL(oidc.CALLBACK + new URL(context.req.url).search, originOf(context));
      const person = await oidc.finish(
        await providerOf(settings),
        url,
        getCookie(context, cookieOf(context, "vp-oidc")) ?? "",
      );
      forget(context, "vp-oidc");
      keepSession(context, await accounts.signInAs(person.name, person.identity));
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

export async function readBody(context: Context, type: z.ZodType): Promise<unknown> {
  const value: unknown = await context.req.json().catch(() => {
    throw new Refusal(400, "bad-request", "Expected a JSON body.");
  });
  const parsed = type.safeParse(value);
  if (parsed.success) return parsed.data;
  const issue = parsed.error.issues[0];
  throw new Refusal(
    400,
    "bad-request",
    `${issue?.path.join(".") || "body"}: ${issue?.message ?? "not valid"}`,
  );
}
