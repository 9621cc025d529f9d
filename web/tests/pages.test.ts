// The whole web app in a real browser, for `make e2e`. It repeats the tests of browser.test.ts, so
// that the later checks of layout and accessibility also see the cards that those leave.

import "./browser/uploads.ts";
import "./browser/account.ts";
import "./browser/jobs.ts";
import "./browser/cluster.ts";
import "./browser/timeline.ts";
import "./browser/rows.ts";
import "./browser/library.ts";
import "./browser/links.ts";
