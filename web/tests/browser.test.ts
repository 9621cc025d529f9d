// The web app in a real browser, against the service and a real S3 server. The tests are imported
// into one file, so that all of these start only once.

import "./browser/uploads.ts";
import "./browser/subtitles.ts";
import "./browser/jobs.ts";
import "./browser/rows.ts";
