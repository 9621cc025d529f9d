// An error that becomes an HTTP response. Its message is written for the user.

/** The codes of each status. Clients branch on them, so none may be renamed. */
export const ERROR_CODES = {
  400: [
    "bad-edits",
    "bad-request",
    "bad-subtitles",
    "bad-watermark",
    "empty-file",
    "part-unknown",
    "recipe-not-live",
    "recipe-unknown",
    "rows-invalid",
  ],
  401: ["signed-out", "token-invalid"],
  403: [
    "admin-only",
    "cross-site",
    "location-forbidden",
    "name-taken",
    "name-unusable",
    "not-admitted",
    "not-owner",
    "provider-refused",
    "token-not-enough",
    "token-used",
    "user-removed",
    "wrong-password",
  ],
  404: [
    "archive-empty",
    "archive-not-shared",
    "file-unknown",
    "job-unknown",
    "link-unknown",
    "live-unknown",
    "no-provider",
    "not-found",
    "not-shared",
    "preview-unknown",
    "rows-unknown",
    "source-unknown",
    "stream-unknown",
    "token-unknown",
    "trace-unknown",
    "upload-unknown",
  ],
  405: ["method-not-allowed"],
  409: [
    "job-delivered",
    "job-finished",
    "job-open",
    "job-without-video",
    "live-off",
    "parts-missing",
    "provider-refused",
    "record-damaged",
    "retry-pending",
    "too-many-streams",
    "too-many-tokens",
    "too-many-uploads",
  ],
  410: ["rows-expired", "source-gone", "upload-gone"],
  413: ["needs-parts", "over-quota", "too-large", "too-many-retries"],
  429: ["too-many-jobs", "too-many-requests"],
  503: ["index-building", "no-recipes", "provider-unavailable", "unavailable"],
} as const;

export type ErrorStatus = keyof typeof ERROR_CODES;

export class ApiError<Status extends ErrorStatus = ErrorStatus> extends Error {
  readonly status: ErrorStatus;
  readonly code: string;
  /** The same call can succeed after this many seconds. */
  readonly retryAfterS: number | undefined;

  constructor(
    status: Status,
    code: (typeof ERROR_CODES)[Status][number],
    message: string,
    retryAfterS?: number,
  ) {
    super(message);
    this.status = status;
    this.code = code;
    this.retryAfterS = retryAfterS;
  }

  /** Whether the same call can succeed later, without any change. */
  get isRetryable(): boolean {
    return this.status === 503 || this.retryAfterS !== undefined;
  }
}
