// The service's configuration: environment variables, checked once at start.

import type { BlockList } from "node:net";
import { DEFAULT_PROXIES, networks } from "./proxies.ts";
import type { RedisAccess } from "./redis.ts";

export interface Settings {
  /** Address and port on which the service listens. */
  host: string;
  port: number;
  buckets: { uploads: string; results: string; cluster: string };
  /** The service's endpoint for S3. If undefined, the SDK uses AWS in this region. */
  s3Endpoint: string | undefined;
  /**
   * A load balancer in front serves this page and S3 at one address. Otherwise browsers use the S3
   * endpoint.
   */
  isS3SameOrigin: boolean;
  /** The addresses of load balancers. */
  proxies: BlockList;
  awsRegion: string;
  /** HOST:PORT of the Redis server that accepts writes. If undefined, the service reads only S3. */
  redisPrimary: string | undefined;
  /** HOST:PORT of its replicas. */
  redisReplicas: string[];
  redisAccess: RedisAccess;
  /** Directory of the recipe files. */
  recipes: string;
}

export class SettingsError extends Error {}

export function readSettings(environment: NodeJS.ProcessEnv): Settings {
  const missing: string[] = [];
  const required = (name: string): string => {
    const value = environment[name];
    if (!value) missing.push(name);
    return value ?? "";
  };
  const listen = environment["VP_WEB_LISTEN"] ?? "127.0.0.1:8088";
  const match = /^\[?([0-9a-zA-Z.:-]+?)\]?:(\d{1,5})$/.exec(listen);
  const port = Number(match?.[2]);
  if (!match?.[1] || port > 65535)
    throw new SettingsError(
      `VP_WEB_LISTEN is "${listen}"; expected ADDRESS:PORT, for example 127.0.0.1:8088`,
    );
  const settings: Settings = {
    host: match[1],
    port,
    buckets: {
      uploads: required("VP_UPLOADS_BUCKET"),
      results: required("VP_RESULTS_BUCKET"),
      cluster: required("VP_CLUSTER_BUCKET"),
    },
    s3Endpoint: environment["AWS_ENDPOINT_URL_S3"] || undefined,
    isS3SameOrigin: environment["VP_WEB_S3"] === "same-origin",
    proxies: proxiesOf(environment["VP_WEB_PROXIES"] ?? DEFAULT_PROXIES),
    awsRegion: environment["AWS_REGION"] || "us-east-1",
    redisPrimary: environment["VP_REDIS_PRIMARY"] || undefined,
    redisReplicas: (environment["VP_REDIS_REPLICAS"] ?? "").split(",").filter(Boolean),
    redisAccess: {
      password: environment["VP_REDIS_PASSWORD"] ?? "",
      hostsFile: environment["VP_HOSTS_FILE"] || undefined,
    },
    recipes: required("VP_RECIPES"),
  };
  if (missing.length) {
    throw new SettingsError(
      `missing environment variables: ${missing.join(", ")}. ` +
        `For a local region run: eval "$(bin/vpctl dev env)"`,
    );
  }
  return settings;
}

function proxiesOf(text: string): BlockList {
  try {
    return networks(text);
  } catch {
    const expected = "expected networks, for example 10.0.1.0/24,10.0.2.0/24";
    throw new SettingsError(`VP_WEB_PROXIES is "${text}"; ${expected}`);
  }
}
