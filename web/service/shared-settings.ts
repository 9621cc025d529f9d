// Settings that all instances of the service share: one object in the cluster's bucket, which an
// administrator writes. A change works without a restart.

import { z } from "zod";
import { log } from "./log.ts";
import type { Store } from "./s3.ts";

const KEY = "web/settings.json";
/** After this time, all instances use a change. */
const CACHE_MS = 30_000;

const HttpUrl = z.url({ protocol: /^https?$/ });

const Webhook = z.strictObject({
  url: HttpUrl,
  /** Standard Webhooks specifies the form: `whsec_` and at least 24 bytes in Base64. */
  secret: z
    .string()
    .regex(/^whsec_[A-Za-z0-9+/]{32,}={0,2}$/, "expected whsec_ and at least 24 bytes in Base64"),
  /** Unless this is set, private and loopback addresses are refused. */
  allow_private: z.boolean().default(false),
});

const Oidc = z.strictObject({
  issuer: HttpUrl,
  client_id: z.string().min(1),
  client_secret: z.string().min(1),
  /** The sign-in button shows this name. */
  name: z.string().min(1).default("your organisation"),
  /** The provider's claim that becomes the user name. */
  user_claim: z.string().min(1).default("preferred_username"),
  /** Members of these groups may sign in. With no group and no domain, nobody may. */
  groups: z.array(z.string().min(1)).default([]),
  groups_claim: z.string().min(1).default("groups"),
  /** People with a verified email address in one of these domains may sign in. */
  domains: z.array(z.string().min(1)).default([]),
  /** Some providers send the groups only for a scope of their own. */
  scope: z.string().min(1).default("openid profile email"),
});

/** These limits apply to each user separately. */
const Limits = z.strictObject({
  /** Applies to users without a quota of their own. 0 means no limit. */
  quota_gb: z.int().min(0).default(100),
  open_uploads: z.int().min(1).default(20),
  open_jobs: z.int().min(1).default(100),
  streams: z.int().min(0).default(3),
  /** Live ingest enforces this limit. */
  broadcast_hours: z.number().positive().max(48).default(8),
});

const Settings = z.strictObject({
  webhook: Webhook.optional(),
  oidc: Oidc.optional(),
  limits: Limits.prefault({}),
});

export type WebhookSettings = z.infer<typeof Webhook>;
export type OidcSettings = z.infer<typeof Oidc>;
type Settings = z.infer<typeof Settings>;

export class SharedSettings {
  readonly #store: Store;
  readonly #bucket: string;
  #settings = Settings.parse({});
  #text: string | undefined;
  #expiresUnixMs = 0;

  constructor(store: Store, clusterBucket: string) {
    this.#store = store;
    this.#bucket = clusterBucket;
  }

  async read(): Promise<Settings> {
    if (this.#expiresUnixMs > Date.now()) return this.#settings;
    const text = (await this.#store.read(this.#bucket, KEY)) ?? "{}";
    this.#expiresUnixMs = Date.now() + CACHE_MS;
    if (text === this.#text) return this.#settings;

    this.#text = text;
    try {
      this.#settings = Settings.parse(JSON.parse(text));
    } catch (error) {
      const problem = error instanceof z.ZodError ? z.prettifyError(error) : error;
      log.error("invalid web app settings, the last valid ones stay in use", {
        bucket: this.#bucket,
        key: KEY,
        error: problem,
      });
    }
    return this.#settings;
  }
}
