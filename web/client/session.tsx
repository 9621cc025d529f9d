// The signed-in user, and the sign-in form.

import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import { call, Refused, signedOut } from "./api.ts";
import { filled } from "./wait-for-value.ts";
import { persist } from "./multipart.ts";

/** Undefined until the service has answered. */
export const user = signal<string | undefined>(undefined);

/** Name of the OpenID provider, if there is one. */
const provider = signal<string | null>(null);

/** Code → message, for a sign-in through the provider that was refused. */
const REFUSED: Record<string, string> = {
  "name-taken": "Another user has your name here. Ask your administrator.",
  "name-unusable": "Your name cannot be a user name here. Ask your administrator.",
  "not-admitted": "You have no access to this page. Ask your administrator.",
  "user-removed": "Your account was removed. Ask your administrator.",
  "provider-away": "The sign-in service does not answer. Try again in a minute.",
};

/** Resolves with the user once somebody is signed in. */
export async function session(): Promise<string> {
  // `vpctl dev up` prints an address with a token after the #. Browsers do not send this part to
  // any server.
  const token = /^#token=([\w-]+)$/.exec(location.hash)?.[1];
  const refused = /^#refused=([\w-]+)$/.exec(location.hash)?.[1];
  if (token ?? refused) history.replaceState(null, "", location.pathname);
  const never = new AbortController().signal;
  const known = await persist(() => begin(token), { waiting: () => undefined }, never).catch(
    (error: unknown) => {
      signedOut.value = error instanceof Error ? error.message : "";
    },
  );
  if (known) user.value = known.user;
  else
    signedOut.value ??= refused
      ? (REFUSED[refused] ?? "The sign-in was not completed. Try again.")
      : "";
  return filled(user);
}

type User = { user: string };

/** Uses the token only if nobody is signed in. */
async function begin(token: string | undefined): Promise<User | undefined> {
  const { user, provider: name } = await call<{ user: string | null; provider: string | null }>(
    "GET",
    "/api/session",
  );
  provider.value = name;
  if (user) return { user };
  return token ? call<User>("POST", "/api/session", { token }) : undefined;
}

/** Everybody sees the videos of `shared`, but only an owner can change a video. */
export const isOwn = (job: { owner: string }): boolean => job.owner === user.value;

export async function signOut(): Promise<void> {
  await call("DELETE", "/api/session");
  // Uploads stay in the browser's database until their owner signs in again.
  location.reload();
}

export function SignIn() {
  const [problem, setProblem] = useState<string>();
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    try {
      const known = await call<User>("POST", "/api/session", {
        user: String(form.get("user")).trim(),
        password: String(form.get("password")),
      });
      // The page has the videos and uploads of the previous user, so another user needs a new page.
      if (user.value && user.value !== known.user) return location.reload();
      user.value = known.user;
      signedOut.value = undefined;
    } catch (error) {
      setProblem(
        error instanceof Refused
          ? error.message
          : "The service cannot be reached. Check the network and try again.",
      );
    }
  };
  return (
    <main class="sign-in">
      <form onSubmit={submit}>
        <h1>Sign in to vp</h1>
        <p role="alert">{problem ?? signedOut.value}</p>
        <label>
          User name
          <input
            name="user"
            autocomplete="username"
            autocapitalize="none"
            required
            defaultValue={user.value}
          />
        </label>
        <label>
          Password
          <input name="password" type="password" autocomplete="current-password" required />
        </label>
        <button class="first">Sign in</button>
        {provider.value && (
          <a class="button" href="/api/session/oidc">
            Sign in with {provider.value}
          </a>
        )}
      </form>
    </main>
  );
}
