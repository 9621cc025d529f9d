// A real S3 server and the service, for one test file.

import { spawn } from "node:child_process";
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import {
  CreateBucketCommand,
  PutBucketCorsCommand,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";
import { DEADLINE_MS } from "./deadline.ts";
import { Accounts } from "../../service/accounts.ts";
import { Actions } from "../../service/actions.ts";
import { JobIndex } from "../../service/job-index.ts";
import { Outbox } from "../../service/outbox.ts";
import { hashed } from "../../service/passwords.ts";
import { Quota } from "../../service/quota.ts";
import { Retention } from "../../service/retention.ts";
import { Store } from "../../service/s3.ts";
import type { Job, Snapshot } from "../../service/schema.ts";
import { SharedSettings } from "../../service/shared-settings.ts";
import { Signer } from "../../service/signer.ts";

export const components =
  process.env["VP_COMPONENTS"] ?? path.join(import.meta.dirname, "../../../build/components");
export const buckets = {
  uploads: "test-uploads",
  results: "test-results",
  cluster: "test-cluster",
};

/** With these variables, time passes for the service only through `advanceClock`. */
export const FAKE_CLOCK = { NODE_OPTIONS: `--import ${import.meta.resolve("./fake-clock.ts")}` };

export async function freePort(): Promise<number> {
  const server = createServer();
  await new Promise<void>((done) => server.listen(0, "127.0.0.1", done));
  const { port } = server.address() as AddressInfo;
  await new Promise((done) => server.close(done));
  return port;
}

/** Waits for a condition and returns its first true value. */
export async function until<T>(
  what: string,
  condition: () => Promise<T | undefined | false> | T | undefined | false,
  ms = DEADLINE_MS,
): Promise<T> {
  for (const end = Date.now() + ms; Date.now() < end; await pause(50)) {
    const value = await condition();
    if (value) return value;
  }
  throw new Error(`not within ${ms} ms: ${what}`);
}

const answers = (url: string) =>
  until(`${url} answers`, () =>
    fetch(url).then(
      () => true,
      () => false,
    ),
  );

/** Parts of another instance of the service, with empty caches. */
function parts(store: Store) {
  const accounts = new Accounts(store, buckets, new Signer(store, buckets.cluster));
  const index = new JobIndex(store, buckets, accounts);
  const settings = new SharedSettings(store, buckets.cluster);
  const quota = new Quota({ store, index, accounts, settings, buckets });
  const actions = new Actions({ store, index, accounts, quota, buckets });
  return {
    index,
    accounts,
    outbox: new Outbox({ store, index, buckets }),
    deleteExpired: () => new Retention({ index, accounts, actions }).pass(),
  };
}

/** Ends a process and waits until it is gone. */
export async function end(child: ChildProcess, signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
  const gone = new Promise((done) => child.once("exit", done));
  if (child.exitCode === null && child.signalCode === null && child.kill(signal)) await gone;
}

/** Follows the live events of an open page. */
export async function follow(url: string, cookie: string) {
  const stop = new AbortController();
  const answer = await fetch(`${url}/api/events`, { signal: stop.signal, headers: { cookie } });
  /** The last event with each name. */
  const last: Record<string, unknown> = {};
  const jobs = new Map<string, Job>();
  const read = async () => {
    let text = "";
    for await (const artifact of answer.body!.pipeThrough(new TextDecoderStream())) {
      const events = (text + artifact).split("\n\n");
      text = events.pop() ?? "";
      for (const event of events) {
        const [, name = "", data = ""] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
        last[name] = JSON.parse(data);
        const changed =
          name === "state"
            ? (last[name] as Snapshot).jobs
            : name === "job"
              ? [last[name] as Job]
              : [];
        if (name === "gone") jobs.delete(last[name] as string);
        for (const job of changed) jobs.set(job.job, job);
      }
    }
  };
  let hasEnded = false;
  void read().then(
    () => (hasEnded = true),
    () => undefined,
  );
  return { last, jobs, hasEnded: () => hasEnded, stop: () => stop.abort() };
}

export type Stand = Awaited<ReturnType<typeof stand>>;

/** `more`: further environment variables of the service. `settings`: those of the page. */
export async function stand(more: Record<string, string> = {}, settings: object = {}) {
  const directory = await mkdtemp(path.join(tmpdir(), "vp-web-"));
  await mkdir(path.join(directory, "s3"));
  const s3Url = `http://127.0.0.1:${await freePort()}`;
  const keys = { AWS_ACCESS_KEY_ID: "test", AWS_SECRET_ACCESS_KEY: "test-secret" };
  Object.assign(process.env, keys);
  const gateway = spawn(
    path.join(components, "bin/versitygw"),
    ["--port", new URL(s3Url).host, "--region", "us-east-1", "posix", path.join(directory, "s3")],
    {
      env: {
        PATH: process.env["PATH"],
        ROOT_ACCESS_KEY: keys.AWS_ACCESS_KEY_ID,
        ROOT_SECRET_KEY: keys.AWS_SECRET_ACCESS_KEY,
      },
      stdio: ["ignore", "ignore", "inherit"],
    },
  );
  await answers(s3Url);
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
  for (const Bucket of [buckets.uploads, buckets.results])
    await s3.send(new PutBucketCorsCommand({ Bucket, CORSConfiguration: { CORSRules } }));

  const store = new Store({ region: "us-east-1", endpoint: s3Url });
  await store.put(buckets.cluster, "web/settings.json", JSON.stringify(settings));

  const listen = `127.0.0.1:${await freePort()}`;
  const url = `http://${listen}`;
  const log: string[] = [];
  const start = async (changed: Record<string, string> = {}) => {
    const service = spawn(process.execPath, [path.join(components, "web/service.mjs")], {
      env: {
        PATH: process.env["PATH"],
        ...keys,
        VP_WEB_LISTEN: listen,
        VP_UPLOADS_BUCKET: buckets.uploads,
        VP_RESULTS_BUCKET: buckets.results,
        VP_CLUSTER_BUCKET: buckets.cluster,
        VP_RECIPES: path.join(import.meta.dirname, "../../../pipeline/recipes"),
        AWS_ENDPOINT_URL_S3: s3Url,
        AWS_REGION: "us-east-1",
        ...more,
        ...changed,
      },
      stdio: ["ignore", "pipe", "inherit", "ipc"],
    });
    createInterface(service.stdout!).on("line", (line) => {
      log.push(line);
      if (process.env["VERBOSE"]) console.log(line);
    });
    await answers(`${url}/healthz`);
    return service;
  };
  let service = await start();
  /** Writes an object and returns its entity tag. */
  const put = async (
    Bucket: string,
    Key: string,
    Body: string | Uint8Array,
    more: { Metadata?: Record<string, string> } = {},
  ) => {
    const answer = await s3.send(
      new PutObjectCommand({ Bucket, Key, Body, ContentLength: Buffer.byteLength(Body), ...more }),
    );
    return answer.ETag?.replaceAll('"', "") ?? "";
  };
  return {
    url,
    s3,
    /** S3 as the service reaches it. */
    store,
    parts: () => parts(store),
    s3Url,
    /** It has a directory for each bucket, and a file for each object. */
    s3Directory: path.join(directory, "s3"),
    put,
    /** Creates a user. The password is the name. Returns the session cookie. */
    user: async (name: string, quota_bytes?: number | null) => {
      const user = JSON.stringify({ password: await hashed(name), quota_bytes });
      await put(buckets.cluster, `web/users/${name}.json`, user);
      const answer = await fetch(`${url}/api/session`, {
        method: "POST",
        body: JSON.stringify({ user: name, password: name }),
      });
      return answer.headers.getSetCookie()[0]?.split(";")[0] ?? "";
    },
    /** Ends the service and starts it again at the same address, with these variables too. */
    restart: async (changed?: Record<string, string>) => {
      await end(service, "SIGINT");
      service = await start(changed);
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
      await end(service, "SIGINT");
      await end(gateway, "SIGKILL");
      s3.destroy();
      await rm(directory, { recursive: true });
    },
  };
}
