// Requests to the service's API.

import { signal } from "@preact/signals";
import type { ErrorBody } from "../../service/model/schema.ts";

export const REQUEST_TIMEOUT_MS = 30_000;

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
  method: "GET" | "POST" | "PATCH" | "DELETE",
  path: string,
  body?: object,
  signal?: AbortSignal,
  timeoutMs = REQUEST_TIMEOUT_MS,
): Promise<Result> {
  const wasSignedIn = signedOutReason.value === undefined;
  const timeout = AbortSignal.timeout(timeoutMs);
  const rethrow = (error: unknown): never => {
    throw timeout.aborted && !signal?.aborted
      ? new TypeError("The server does not answer.", { cause: error })
      : error;
  };

  const response = await fetch(path, {
    method,
    ...(body
      ? { body: JSON.stringify(body), headers: { "content-type": "application/json" } }
      : {}),
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  }).catch(rethrow);

  // A load balancer's error page is not JSON. Any other failure means that the body is incomplete.
  const result: unknown = await response
    .json()
    .catch((error: Error) => (error.name === "SyntaxError" ? {} : rethrow(error)));
  if (response.ok) return result as Result;

  const error = new ApiError(response.status, result as Partial<ErrorBody>);
  // The late response to a call from before a sign-in must not open the form again.
  if (response.status === 401 && wasSignedIn) signedOutReason.value ??= error.message;
  throw error;
}
