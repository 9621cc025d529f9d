// The rest of the web app in a real browser, for `make e2e`. It works like browser.test.ts.

import "./browser/account.ts";
import "./browser/cluster.ts";
import "./browser/timeline.ts";
