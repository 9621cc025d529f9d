// The user's account, shown in the menu: used space, how long videos are kept, password, tokens.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { call } from "./api.ts";
import { now } from "./events.ts";
import { attempt, copyText, sentenceOf } from "./notices.ts";
import { PasswordForm } from "./password.tsx";
import { count, date, size } from "./format.ts";
import { discardAll } from "./uploads.ts";
import type { Job, MadeToken, Me, Token } from "../service/schema.ts";

const DAY_MS = 24 * 3600 * 1000;
/** A card shows the deletion date this many days before. */
const WARN_DAYS = 7;

export const me = signal<Me | undefined>(undefined);

export async function loadMe(): Promise<void> {
  me.value = await call<Me>("GET", "/api/me");
}

/** The day on which a video is deleted, if that is soon. */
export function deletedOn(job: Job, now: number): string | undefined {
  const days = me.value?.keep_days;
  const at = days && job.closed_unix_ms ? job.closed_unix_ms + days * DAY_MS : undefined;
  return at && at - now < WARN_DAYS * DAY_MS ? date(at) : undefined;
}

export function Account() {
  useEffect(() => void attempt(loadMe), []);
  const [passwordChanges, setPasswordChanges] = useState(0);
  const unfinished = me.value?.unfinished_uploads ?? 0;
  const {
    used_bytes: used,
    quota_bytes: quota,
    keep_days: days,
  } = me.value ?? { used_bytes: 0, quota_bytes: null, keep_days: null };
  return (
    <>
      <p>
        Your videos use {size(used)}
        {quota === null ? "" : ` of ${size(quota)}`}.
        {days === null ? "" : ` Each is deleted ${count(days, "day")} after it is done.`}
      </p>
      {unfinished > 0 && (
        <p>
          This includes {count(unfinished, "unfinished upload")}.{" "}
          <button
            type="button"
            class="small"
            onClick={() => attempt(() => discardAll().then(loadMe))}
          >
            Discard unfinished uploads
          </button>
        </p>
      )}
      {me.value?.has_password && (
        <PasswordForm changed={() => setPasswordChanges(passwordChanges + 1)} />
      )}
      <Tokens key={passwordChanges} />
    </>
  );
}

function Tokens() {
  const [tokens, setTokens] = useState<Token[]>([]);
  const [made, setMade] = useState<MadeToken>();
  const [problem, setProblem] = useState<string>();
  // Errors appear in the menu, because it hides the notices of the page.
  const act = (work: () => Promise<unknown>) =>
    work().then(
      () => setProblem(undefined),
      (error: unknown) => setProblem(sentenceOf(error)),
    );
  const load = async () => setTokens(await call<Token[]>("GET", "/api/tokens"));
  useEffect(() => void act(load), []);
  const make = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    void act(async () => {
      setMade(
        await call<MadeToken>("POST", "/api/tokens", {
          name: String(new FormData(form).get("name")),
        }),
      );
      form.reset();
      await load();
    });
  };
  const end = (token: Token) =>
    act(async () => {
      await call("DELETE", `/api/tokens/${token.id}`);
      if (made?.id === token.id) setMade(undefined);
      await load();
    });
  return (
    <>
      <h2>Tokens for scripts</h2>
      {tokens.length > 0 && (
        <ul class="tokens">
          {tokens.map((token) => (
            <li key={token.id}>
              <span>
                {token.name}{" "}
                <small>
                  {token.expires_unix_ms > now() ? "valid until " : "expired on "}
                  {date(token.expires_unix_ms)}
                </small>
              </span>
              <button
                type="button"
                class="small"
                onClick={() => end(token)}
                aria-label={`Delete the token ${token.name}`}
              >
                Delete
              </button>
            </li>
          ))}
        </ul>
      )}
      {made && (
        <p class="made" role="status">
          Copy the new token now. It is not shown again.
          <code>{made.token}</code>
          <button type="button" onClick={() => act(() => copyText(made.token))}>
            Copy token
          </button>
        </p>
      )}
      <form onSubmit={make} class="make">
        <input
          name="name"
          required
          maxLength={100}
          placeholder="What it is for"
          aria-label="What the new token is for"
          autocomplete="off"
        />
        <button>Make token</button>
      </form>
      <p role="alert">{problem}</p>
      <p>
        Deleting a token also ends the links and stream keys made with it. Scripts send it as{" "}
        <code>Authorization: Bearer TOKEN</code>.{" "}
        <a href="/api/openapi.json">Description of the API</a>
      </p>
    </>
  );
}
