// An error whose text is written for the user of the page.

export type RefusalStatus = 400 | 401 | 403 | 404 | 405 | 409 | 410 | 413 | 429 | 503;

export class Refusal extends Error {
  readonly status: RefusalStatus;
  /** A constant that programs can compare. */
  readonly code: string;
  /** The same call can succeed after this many seconds. */
  readonly retryAfterS: number | undefined;

  constructor(status: RefusalStatus, code: string, message: string, retryAfterS?: number) {
    super(message);
    this.status = status;
    this.code = code;
    this.retryAfterS = retryAfterS;
  }
}
