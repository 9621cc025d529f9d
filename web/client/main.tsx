// Starts the web app.

import { render } from "preact";
import { loadMe } from "./account.tsx";
import { App, loadRecipes } from "./app.tsx";
import { connect } from "./events.ts";
import { runAction } from "./notices.ts";
import { retry } from "./retry.ts";
import { waitForSignIn } from "./session.tsx";
import { loadStreams } from "./streams.tsx";
import { restoreUploads } from "./uploads.ts";
import { Watch } from "./watch.tsx";

const root = document.getElementById("page") as HTMLElement;

if (location.pathname.startsWith("/watch/")) {
  render(<Watch path={location.pathname.replace("/watch/", "/api/shared/")} />, root);
} else {
  render(<App />, root);
  const user = await waitForSignIn();
  connect();
  for (const load of [loadRecipes, loadMe, loadStreams]) void runAction(() => retry(load));
  void restoreUploads(user);
}
