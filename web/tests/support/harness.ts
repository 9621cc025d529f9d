// Starts a real S3 server and the service for one test file.

import { execFile, spawn } from "node:child_process";
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import {
  CreateBucketCommand,
  PutBucketCorsCommand,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";
import { Accounts } from "../../service/access/accounts.ts";
import { JobActions } from "../../service/jobs/actions.ts";
import { Arrivals } from "../../service/jobs/arrivals.ts";
import { Imports } from "../../service/jobs/imports.ts";
import { JobIndex } from "../../service/jobs/job-index.ts";
import { Outbox } from "../../service/jobs/outbox.ts";
import { hashPassword } from "../../service/access/passwords.ts";
import { Quota } from "../../service/jobs/quota.ts";
import { keys } from "../../service/storage/records.ts";
import { Retention } from "../../service/jobs/retention.ts";
import { Store } from "../../service/storage/s3.ts";
import type { Job, JobPage } from "../../service/model/schema.ts";
import { SharedSettings } from "../../service/storage/shared-settings.ts";
import { Signer } from "../../service/access/signer.ts";
import { Uploads } from "../../service/jobs/uploads.ts";
import { buildCatalog } from "./catalog.ts";
import { DEADLINE_MS } from "./deadline.ts";

export const components =
  process.env["VP_COMPONENTS"] ?? path.join(import.meta.dirname, "../../../build/components");
const VPCTL = process.env["VPCTL"] ?? path.join(import.meta.dirname, "../../../bin/vpctl");
export const buckets = {
  uploads: "test-uploads",
  results: "test-results",
  cluster: "test-cluster",
};

/** With these variables, time passes for the service only through `advanceClock`. */
export const FAKE_CLOCK = { NODE_OPTIONS: `--import ${import.meta.resolve("./fake-clock.ts")}` };

export async function findFreePort(): Promise<number> {
  const server = createServer();
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  await new Promise((resolve) => server.close(resolve));
  return port;
}

/** Waits for a condition and returns its first true value. */
export async function waitUntil<T>(
  description: string,
  condition: () => Promise<T | undefined | false> | T | undefined | false,
  timeoutMs = DEADLINE_MS,
): Promise<T> {
  for (const deadline = Date.now() + timeoutMs; Date.now() < deadline; await sleep(50)) {
    const value = await condition();
    if (value) return value;
  }
  throw new Error(`not within ${timeoutMs} ms: ${description}`);
}

const waitForServer = (url: string) =>
  waitUntil(`${url} responds`, () =>
    fetch(url).then(
      () => true,
      () => false,
    ),
  );

/** Creates the components of another instance of the service, with empty caches. */
function createServices(store: Store) {
  const accounts = new Accounts(store, buckets, new Signer(store, buckets.cluster));
  const index = new JobIndex(store, buckets, accounts);
  const settings = new SharedSettings(store, buckets.cluster);
  const quota = new Quota({ store, index, accounts, settings, buckets });
  const imports = new Imports({ store, index, accounts, quota, buckets });
  const actions = new JobActions({ store, index, accounts, quota, imports, buckets });
  return {
    index,
    actions,
    accounts,
    quota,
    uploads: new Uploads(
      store,
      index,
      quota,
      new Arrivals(store, buckets.cluster),
      buckets.uploads,
    ),
    outbox: new Outbox({ store, index, buckets }),
    deleteExpired: () => new Retention({ index, accounts, actions }).deleteExpired(),
  };
}

/** Ends a process and waits until it is gone. */
export async function stopProcess(
  child: ChildProcess,
  signal: NodeJS.Signals = "SIGTERM",
): Promise<void> {
  const exited = new Promise((resolve) => child.once("exit", resolve));
  if (child.exitCode === null && child.signalCode === null && child.kill(signal)) await exited;
}

/** Follows the event stream as a browser would, and keeps the state that it describes. */
export async function followEvents(url: string, cookie: string) {
  const controller = new AbortController();
  const response = await fetch(`${url}/api/events`, {
    signal: controller.signal,
    headers: { cookie },
  });
  /** The data of the last event with each name. */
  const last: Record<string, unknown> = {};
  const jobs = new Map<string, Job>();

  const applyEvent = (event: string) => {
    const [, name = "", json = ""] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
    const data = JSON.parse(json);
    last[name] = data;
    if (name === "gone") jobs.delete(data);
    if (name === "job") jobs.set(data.job, data);
    if (name === "state") {
      for (const job of (data as JobPage).jobs) jobs.set(job.job, job);
    }
  };

  let hasEnded = false;
  const readEvents = async () => {
    let incomplete = "";
    for await (const text of response.body!.pipeThrough(new TextDecoderStream())) {
      const events = (incomplete + text).split("\n\n");
      incomplete = events.pop() ?? "";
      events.forEach(applyEvent);
    }
    hasEnded = true;
  };
  readEvents().catch(() => undefined);

  return { last, jobs, hasEnded: () => hasEnded, stop: () => controller.abort() };
}

/** Starts an S3 server that keeps its objects in `directory`, and creates the buckets. */
async function startS3(directory: string) {
  await mkdir(directory);
  const s3Url = `http://127.0.0.1:${await findFreePort()}`;
  const credentials = { AWS_ACCESS_KEY_ID: "test", AWS_SECRET_ACCESS_KEY: "test-secret" };
  Object.assign(process.env, credentials);
  const s3Server = spawn(
    path.join(components, "bin/versitygw"),
    ["--port", new URL(s3Url).host, "--region", "us-east-1", "posix", directory],
    {
      env: {
        PATH: process.env["PATH"],
        ROOT_ACCESS_KEY: credentials.AWS_ACCESS_KEY_ID,
        ROOT_SECRET_KEY: credentials.AWS_SECRET_ACCESS_KEY,
      },
      stdio: ["ignore", "ignore", "inherit"],
    },
  );
  await waitForServer(s3Url);

  const s3 = new S3Client({ region: "us-east-1", endpoint: s3Url, forcePathStyle: true });
  for (const Bucket of Object.values(buckets)) await s3.send(new CreateBucketCommand({ Bucket }));
  const CORSRules = [
    {
      AllowedOrigins: ["*"],
      AllowedMethods: ["PUT", "GET", "HEAD"],
      AllowedHeaders: ["*"],
      MaxAgeSeconds: 3600,
    },
  ];
  for (const Bucket of [buckets.uploads, buckets.results]) {
    await s3.send(new PutBucketCorsCommand({ Bucket, CORSConfiguration: { CORSRules } }));
  }

  return { s3, s3Url, s3Server, credentials };
}

export type Harness = Awaited<ReturnType<typeof startHarness>>;

/** `variables` are added to the service's environment, and `settings` become web/settings.json. */
export async function startHarness(variables: Record<string, string> = {}, settings: object = {}) {
  const directory = await mkdtemp(path.join(tmpdir(), "vp-web-"));
  const s3Directory = path.join(directory, "s3");
  const { s3, s3Url, s3Server, credentials } = await startS3(s3Directory);

  const store = new Store({ region: "us-east-1", endpoint: s3Url });
  await store.put(buckets.cluster, "web/settings.json", JSON.stringify(settings));
  await store.put(buckets.cluster, keys.RECIPE_CATALOG, JSON.stringify(buildCatalog()));

  const listen = `127.0.0.1:${await findFreePort()}`;
  const url = `http://${listen}`;
  const log: string[] = [];

  const s3Variables = {
    VP_UPLOADS_BUCKET: buckets.uploads,
    VP_RESULTS_BUCKET: buckets.results,
    VP_CLUSTER_BUCKET: buckets.cluster,
    AWS_ENDPOINT_URL_S3: s3Url,
    AWS_REGION: "us-east-1",
  };

  const startService = async (overrides: Record<string, string> = {}) => {
    const service = spawn(process.execPath, [path.join(components, "web/service.mjs")], {
      env: {
        PATH: process.env["PATH"],
        ...credentials,
        VP_WEB_LISTEN: listen,
        ...s3Variables,
        ...variables,
        ...overrides,
      },
      stdio: ["ignore", "pipe", "inherit", "ipc"],
    });
    createInterface(service.stdout!).on("line", (line) => {
      log.push(line);
      if (process.env["VERBOSE"]) console.log(line);
    });
    await waitForServer(`${url}/healthz`);
    return service;
  };
  let service = await startService();

  /** Writes an object and returns its ETag. */
  const put = async (
    Bucket: string,
    Key: string,
    Body: string | Uint8Array,
    options: { Metadata?: Record<string, string> } = {},
  ) => {
    const response = await s3.send(
      new PutObjectCommand({
        Bucket,
        Key,
        Body,
        ContentLength: Buffer.byteLength(Body),
        ...options,
      }),
    );
    return response.ETag?.replaceAll('"', "") ?? "";
  };

  /** Creates a user whose password is their name, and returns a session cookie. */
  const createAccount = async (name: string, fields: object) => {
    const user = JSON.stringify({ password: await hashPassword(name), ...fields });
    await put(buckets.cluster, `web/users/${name}.json`, user);
    const response = await fetch(`${url}/api/session`, {
      method: "POST",
      body: JSON.stringify({ user: name, password: name }),
    });
    return response.headers.getSetCookie()[0]?.split(";")[0] ?? "";
  };

  return {
    url,
    s3,
    /** S3 as the service reaches it. */
    store,
    createServices: () => createServices(store),
    s3Url,
    /** It has a directory for each bucket, and a file for each object. */
    s3Directory,
    put,
    /** Runs the real vpctl on the same buckets. */
    vpctl: (...args: string[]) =>
      promisify(execFile)(VPCTL, args, {
        env: { ...process.env, ...s3Variables, VP_STATE: undefined },
      }),
    createUser: (name: string, quota_bytes?: number | null) => createAccount(name, { quota_bytes }),
    createAdmin: (name: string) => createAccount(name, { admin: true }),
    /** Ends the service and starts it again at the same address, with these variables too. */
    restart: async (overrides?: Record<string, string>) => {
      await stopProcess(service, "SIGINT");
      service = await startService(overrides);
    },
    /** The lines that the service has logged. */
    log,
    /** Lets time pass for a service with `FAKE_CLOCK`, and waits for the work that was due. */
    advanceClock: async (ms: number) => {
      service.send(ms);
      await once(service, "message", { signal: AbortSignal.timeout(DEADLINE_MS) });
    },
    /** SIGSTOP leaves its connections open and silent, as those of an instance that died. */
    signal: (signal: NodeJS.Signals) => void service.kill(signal),
    stop: async () => {
      await stopProcess(service, "SIGINT");
      await stopProcess(s3Server, "SIGKILL");
      s3.destroy();
      await rm(directory, { recursive: true });
    },
  };
}
