// Starts the service and stops it without cutting off a request.

import path from "node:path";
import { serve } from "@hono/node-server";
import { Accounts } from "./access/accounts.ts";
import { Shares } from "./access/shares.ts";
import { Signer } from "./access/signer.ts";
import { Tokens } from "./access/tokens.ts";
import { startBackgroundTasks } from "./background.ts";
import { log } from "./common/log.ts";
import { JobFiles } from "./content/job-files.ts";
import { Links } from "./content/links.ts";
import { Rows } from "./content/rows.ts";
import { StreamContent } from "./content/stream-content.ts";
import { createApp } from "./http/app.ts";
import { readAssets } from "./http/assets.ts";
import { ClusterWatcher } from "./http/cluster.ts";
import { JobActions } from "./jobs/actions.ts";
import { Arrivals } from "./jobs/arrivals.ts";
import { Imports } from "./jobs/imports.ts";
import { JobIndex } from "./jobs/job-index.ts";
import { Quota } from "./jobs/quota.ts";
import { listAvailableRecipes } from "./jobs/recipes.ts";
import { JobSearch } from "./jobs/search.ts";
import { Subtitles } from "./jobs/subtitles.ts";
import { Uploads } from "./jobs/uploads.ts";
import { Watermarks } from "./jobs/watermarks.ts";
import { Parts } from "./live/archive.ts";
import { Streams } from "./live/streams.ts";
import { readSettings, SettingsError } from "./settings.ts";
import type { Settings } from "./settings.ts";
import { Feed } from "./storage/feed.ts";
import { RecordStore } from "./storage/record-store.ts";
import { Store } from "./storage/s3.ts";
import { SharedSettings } from "./storage/shared-settings.ts";

function readSettingsOrExit(): Settings {
  try {
    return readSettings(process.env);
  } catch (error) {
    if (!(error instanceof SettingsError)) throw error;
    console.error(error.message);
    process.exit(64);
  }
}

const settings = readSettingsOrExit();
const { buckets } = settings;
const store = new Store({ region: settings.awsRegion, endpoint: settings.s3Endpoint });
const { redisPrimary, redisReplicas, redisAccess } = settings;
const signer = new Signer(store, buckets.cluster);
const accounts = new Accounts(store, buckets, signer);
const index = new JobIndex(store, buckets, accounts);
const cluster = new ClusterWatcher(new RecordStore(store, buckets.cluster));
// The replicas come first, so that the primary is only a fallback.
const feed = new Feed(
  { servers: [...redisReplicas, redisPrimary ?? ""], access: redisAccess },
  {
    onConnected: () => index.setFeed(true),
    onCreated: (keys) => index.invalidate(keys),
    onDisconnected: () => index.setFeed(false),
  },
);
const sharedSettings = new SharedSettings(store, buckets.cluster);
const quota = new Quota({ store, index, accounts, settings: sharedSettings, buckets });
const imports = new Imports({ store, index, accounts, quota, buckets });
const actions = new JobActions({ store, index, accounts, quota, imports, buckets });
const arrivals = new Arrivals(store, buckets.cluster);
const uploads = new Uploads(store, index, quota, arrivals, buckets.uploads);
const files = new JobFiles(store, index, buckets.results);
const parts = new Parts(store, buckets.results);
const rows = new Rows(store, index, parts, buckets.results);
const streams = new Streams(store, buckets.cluster, sharedSettings, accounts);
const shares = new Shares(store, buckets.cluster, accounts);
let isStopping = false;

const app = createApp({
  index,
  search: new JobSearch(store, index, buckets.cluster),
  uploads,
  imports,
  links: new Links({ shares, index, actions, streams }),
  watermarks: new Watermarks(store, buckets.results),
  subtitles: new Subtitles(store, buckets.results),
  actions,
  files,
  rows,
  cluster,
  recipes: () => listAvailableRecipes(store, buckets),
  assets: await readAssets(path.join(import.meta.dirname, "client")),
  accounts,
  quota,
  proxies: settings.proxies,
  tokens: new Tokens(store, buckets.cluster),
  streams,
  content: new StreamContent({ index, actions, streams, files, rows, parts }),
  settings: sharedSettings,
  s3Origins: settings.isS3SameOrigin
    ? "same"
    : await Promise.all([
        store.resolveOrigin(buckets.uploads),
        store.resolveOrigin(buckets.results),
      ]),
  isReady: () => !isStopping,
});

const stopBackground = startBackgroundTasks({
  index,
  actions,
  accounts,
  uploads,
  arrivals,
  settings: sharedSettings,
  store,
  buckets,
});

/** A request must arrive within this time. Videos go to S3, so all bodies are small. */
const REQUEST_TIMEOUT_MS = 60_000;
/**
 * An Application Load Balancer keeps an idle connection for 60 s. It must be the one that closes
 * it, because it answers 502 if the service closes a connection just as a request is sent on it.
 */
const KEEP_ALIVE_TIMEOUT_MS = 65_000;

const server = serve(
  {
    fetch: app.fetch,
    hostname: settings.host,
    port: settings.port,
    serverOptions: { requestTimeout: REQUEST_TIMEOUT_MS, keepAliveTimeout: KEEP_ALIVE_TIMEOUT_MS },
  },
  ({ port }) => {
    log.info("serving", { url: `http://${settings.host}:${port}/` });
  },
);

if (redisPrimary) void feed.run();

/** The load balancer needs this time to see that the service is not ready. */
const STOP_DELAY_MS = 2000;

function stop(signal: string): void {
  if (isStopping) return;
  isStopping = true;
  log.info("stopping", { signal });
  setTimeout(close, signal === "SIGTERM" ? STOP_DELAY_MS : 0);
}

function close(): void {
  stopBackground();
  feed.stop();
  cluster.stop();
  server.close(() => process.exit(0));
  // Event streams stay open for minutes, so the service does not wait for them.
  setTimeout(() => process.exit(0), 1000).unref();
}

process.on("SIGTERM", stop);
process.on("SIGINT", stop);
