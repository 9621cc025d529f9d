// Calls to the service.

import { signal } from "@preact/signals";
import type { Fault } from "../service/schema.ts";

/** Set while the user has to sign in: the reason, which can be empty. */
export const signedOut = signal<string | undefined>(undefined);

/** The service refused a call. The page shows the message to the user. */
export class Refused extends Error {
  readonly status: number;
  readonly code: string;

  constructor(status: number, fault: Partial<Fault>) {
    super(
      fault.error ?? "The service answered something unexpected. The page tries again by itself.",
    );
    this.status = status;
    this.code = fault.code ?? "";
  }

  /** The same call can succeed later. */
  get isTemporary(): boolean {
    return this.status >= 500 || this.status === 429 || this.status === 401;
  }
}

/** Throws a TypeError for each network failure, as `fetch` does, and also for a timeout. */
export async function call<Answer>(
  method: "GET" | "POST" | "DELETE",
  path: string,
  body?: object,
  signal?: AbortSignal,
  timeoutMs = 30_000,
): Promise<Answer> {
  const wasSignedIn = signedOut.value === undefined;
  const timeout = AbortSignal.timeout(timeoutMs);
  const response = await fetch(path, {
    method,
    ...(body
      ? { body: JSON.stringify(body), headers: { "content-type": "application/json" } }
      : {}),
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  }).catch((error: unknown) => {
    throw timeout.aborted && !signal?.aborted
      ? new TypeError("The server does not answer.", { cause: error })
      : error;
  });
  const answer: unknown = await response.json().catch(() => ({}));
  // The late answer to a call from before a sign-in must not open the form again.
  if (response.status === 401 && wasSignedIn) signedOut.value ??= (answer as Fault).error;
  if (!response.ok) throw new Refused(response.status, answer as Partial<Fault>);
  return answer as Answer;
}
