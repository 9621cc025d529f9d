// Requests to the service's API.

import { signal } from "@preact/signals";
import type { ErrorBody } from "../service/schema.ts";

/** Why the user has to sign in, which can be empty. It is undefined while they are signed in. */
export const signedOutReason = signal<string | undefined>(undefined);

/** An error response of the service. Its message is written for the user. */
export class ApiError extends Error {
  readonly status: number;
  readonly code: string;

  constructor(status: number, body: Partial<ErrorBody>) {
    super(
      body.error ?? "The service answered something unexpected. The page tries again by itself.",
    );
    this.status = status;
    this.code = body.code ?? "";
  }

  /** Whether the same request can succeed later. */
  get isTemporary(): boolean {
    return this.status >= 500 || this.status === 429 || this.status === 401;
  }
}

/**
 * Throws an `ApiError` for an error response. Like `fetch`, it throws a `TypeError` if the network
 * fails, and it does the same after a timeout.
 */
export async function callApi<Result>(
  method: "GET" | "POST" | "DELETE",
  path: string,
  body?: object,
  signal?: AbortSignal,
  timeoutMs = 30_000,
): Promise<Result> {
  const wasSignedIn = signedOutReason.value === undefined;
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

  const result: unknown = await response.json().catch(() => ({}));
  // The late response to a call from before a sign-in must not open the form again.
  if (response.status === 401 && wasSignedIn) signedOutReason.value ??= (result as ErrorBody).error;
  if (!response.ok) throw new ApiError(response.status, result as Partial<ErrorBody>);
  return result as Result;
}
