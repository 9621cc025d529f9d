// An error that becomes an HTTP response. Its message is written for the user.

export type ErrorStatus = 400 | 401 | 403 | 404 | 405 | 409 | 410 | 413 | 429 | 503;

export class ApiError extends Error {
  readonly status: ErrorStatus;
  /** A stable identifier for clients to branch on. */
  readonly code: string;
  /** The same call can succeed after this many seconds. */
  readonly retryAfterS: number | undefined;

  constructor(status: ErrorStatus, code: string, message: string, retryAfterS?: number) {
    super(message);
    this.status = status;
    this.code = code;
    this.retryAfterS = retryAfterS;
  }
}
