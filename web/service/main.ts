// Starts the service and stops it without cutting off a request.

import path from "node:path";
import { serve } from "@hono/node-server";
import { Accounts } from "./accounts.ts";
import { JobActions } from "./actions.ts";
import { createApp } from "./app.ts";
import { Parts } from "./archive.ts";
import { Arrivals } from "./arrivals.ts";
import { readAssets } from "./assets.ts";
import { startBackgroundTasks } from "./background.ts";
import { ClusterWatcher } from "./cluster.ts";
import { Feed } from "./feed.ts";
import { Imports } from "./imports.ts";
import { JobFiles } from "./job-files.ts";
import { JobIndex } from "./job-index.ts";
import { Links } from "./links.ts";
import { log } from "./log.ts";
import { Quota } from "./quota.ts";
import { listAvailableRecipes } from "./recipes.ts";
import { RecordStore } from "./record-store.ts";
import { Rows } from "./rows.ts";
import { Store } from "./s3.ts";
import { JobSearch } from "./search.ts";
import { readSettings, SettingsError } from "./settings.ts";
import type { Settings } from "./settings.ts";
import { SharedSettings } from "./shared-settings.ts";
import { Shares } from "./shares.ts";
import { Signer } from "./signer.ts";
import { StreamContent } from "./stream-content.ts";
import { Streams } from "./streams.ts";
import { Tokens } from "./tokens.ts";
import { Uploads } from "./uploads.ts";
import { Watermarks } from "./watermarks.ts";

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
