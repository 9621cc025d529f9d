// Starts the page.

import { render } from "preact";
import { loadMe } from "./account.tsx";
import { App, loadRecipes } from "./app.tsx";
import { connect } from "./events.ts";
import { persist } from "./multipart.ts";
import { session } from "./session.tsx";
import { loadStreams } from "./streams.tsx";
import { restore } from "./uploads.ts";
import { Watch } from "./watch.tsx";

const root = document.getElementById("page") as HTMLElement;

if (location.pathname.startsWith("/watch/")) {
  render(<Watch path={location.pathname.replace("/watch/", "/api/shared/")} />, root);
} else {
  render(<App />, root);
  const user = await session();
  connect();
  for (const load of [loadRecipes, loadMe, loadStreams])
    void persist(load, { waiting: () => undefined }, new AbortController().signal);
  void restore(user);
}
