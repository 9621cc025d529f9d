// Sign-in and sessions. Users and one-time tokens are objects in the cluster's bucket
// (docs/reference/storage.md), so that all instances of the service share them.

import { createHash } from "node:crypto";
import { isOwner } from "./ids.ts";
import { SHARED } from "./records.ts";
import { Limiter } from "./limiter.ts";
import { log } from "./log.ts";
import { hashed, isPassword, NOBODY } from "./passwords.ts";
import { keys } from "./records.ts";
import type { Grant } from "./records.ts";
import { Refusal } from "./api-error.ts";
import type { Store } from "./s3.ts";
import type { Signer } from "./signer.ts";

const PASSWORD_SECONDS = 30 * 24 * 3600;
/** The provider is asked only at a sign-in. So a block there takes effect after this time. */
const PROVIDER_SECONDS = 24 * 3600;
/** A change of a user takes effect in all instances of the service after this time. */
const CACHE_MS = 30_000;
/** Wrong passwords allowed per user and address: this many at once, then per minute. */
const MAX_FAILURES = 10;

interface User {
  /** PHC string. */
  password?: string;
  /** For a user of the OpenID provider: the provider's address and its id for the person. */
  oidc?: string;
  /** How much the user's originals may take. Missing: the default. */
  quota_bytes?: number | null;
  /** A video is deleted this many days after its job ended. */
  keep_days?: number | null;
  /** Sessions end when this number changes. */
  sign_outs?: number;
  /** Sessions, tokens, stream keys and links end when this number changes. Missing: 0. */
  epoch?: number;
  /** The record of a removed user stays, so that nobody else gets the name and the videos. */
  removed?: { delete_videos: boolean };
}

/** Who makes a call, and with which access. */
export interface Caller {
  owner: string;
  grant: Grant;
}

export interface Session {
  user: string;
  cookie: string;
  seconds: number;
}

export interface Limits {
  /** Null: no limit. Undefined: the default. */
  quotaBytes: number | null | undefined;
  /** Null: no limit. */
  keepDays: number | null;
}

export class Accounts {
  readonly #store: Store;
  readonly #buckets: { cluster: string; uploads: string };
  readonly #signer: Signer;
  readonly #users = new Map<string, { user: User | undefined; until: number }>();
  readonly #keepDays = new Map<string, { etag: string; days: number | null }>();
  readonly #attempts = new Limiter(MAX_FAILURES, MAX_FAILURES / 60);
  /** Also a right password costs a hash. */
  readonly #hashes = new Limiter(30, 0.5);

  constructor(store: Store, buckets: { cluster: string; uploads: string }, signer: Signer) {
    this.#store = store;
    this.#buckets = buckets;
    this.#signer = signer;
  }

  async signIn(name: string, password: string, address: string): Promise<Session> {
    const user = await this.#withPassword(name, password, address);
    if (!user) throw new Refusal(403, "wrong-password", "User name or password is wrong.");
    return this.#session(name, user, PASSWORD_SECONDS);
  }

  /** Ends all sessions, tokens, stream keys and links of the user. Returns a new session. */
  async changePassword(name: string, old: string, next: string, address: string): Promise<Session> {
    const wrong = new Refusal(403, "wrong-password", "The current password is wrong.");
    const checked = await this.#withPassword(name, old, address);
    if (!checked) throw wrong;
    const password = await hashed(next);
    const user = await this.#change(name, (user) => {
      // An administrator may have set another password meanwhile.
      if (user.password !== checked.password) throw wrong;
      return { ...user, password, epoch: (user.epoch ?? 0) + 1 };
    });
    return this.#session(name, user, PASSWORD_SECONDS);
  }

  /** Ends all sessions of the user. Otherwise a copy of the cookie would stay valid. */
  async signOut(name: string): Promise<void> {
    await this.#change(name, (user) => ({ ...user, sign_outs: (user.sign_outs ?? 0) + 1 }));
  }

  async #withPassword(name: string, password: string, address: string): Promise<User | undefined> {
    // With a limit for the name alone, anybody could lock the user out.
    const attempt = `${address} ${name}`;
    this.#hashes.take(attempt);
    this.#attempts.take(attempt);
    const user = await this.#active(name, true);
    const isRight = await isPassword(user?.password ?? NOBODY, password);
    if (!user?.password || !isRight) return undefined;
    this.#attempts.giveBack(attempt);
    return user;
  }

  /**
   * Signs in a person whom the OpenID provider has identified. The first sign-in creates the user.
   * The person keeps it, so a new name at the provider gives no new quota and undoes no removal.
   */
  async signInAs(wanted: string, identity: string): Promise<Session> {
    const { cluster } = this.#buckets;
    const key = `web/identities/${sha256(identity)}.json`;
    const known = await this.#store.read(cluster, key);
    const name = known ? (JSON.parse(known) as { user: string }).user : wanted;
    if (!known) await this.#create(name, identity);
    const user = await this.#read(name, true);
    // Otherwise a person who can choose a name at the provider could take over another user's
    // videos.
    if (user?.oidc !== identity) {
      log.info("sign-in refused, the name is taken", { user: name, identity });
      throw new Refusal(403, "name-taken", "Another user has your name. Ask your administrator.");
    }
    if (!known && !(await this.#store.putIfAbsent(cluster, key, JSON.stringify({ user: name })))) {
      throw new Refusal(409, "provider-refused", "Another sign-in was faster. Try again.");
    }
    if (user.removed) {
      throw new Refusal(403, "user-removed", "Your account was removed. Ask your administrator.");
    }
    return this.#session(name, user, PROVIDER_SECONDS);
  }

  /** Does nothing if the name is taken. */
  async #create(name: string, oidc: string): Promise<void> {
    if (!isOwner(name) || name === SHARED) {
      const problem = `"${name}" cannot be a user name here. Ask your administrator.`;
      throw new Refusal(403, "name-unusable", problem);
    }
    // An S3 client can upload videos for an owner who has no record.
    if ((await this.#store.list(this.#buckets.uploads, `${name}/`, { limit: 1 })).length) return;
    await this.#store.putIfAbsent(this.#buckets.cluster, keys.user(name), JSON.stringify({ oidc }));
  }

  /** Signs in with the token in the address that `vpctl dev up` prints. It works once. */
  async signInOnce(token: string): Promise<Session> {
    const { cluster } = this.#buckets;
    const key = `web/tokens/${sha256(token)}`;
    const text = (await this.#store.read(cluster, `${key}.json`)) ?? "{}";
    const { user: name = "", expires_unix_ms = 0, epoch = 0 } = JSON.parse(text);
    const user = expires_unix_ms > Date.now() ? await this.#active(name, true) : undefined;
    const isValid = user && (user.epoch ?? 0) === epoch;
    // If several visitors use the token, only one can create this object.
    if (!isValid || !(await this.#store.putIfAbsent(cluster, `${key}.used`, "{}"))) {
      const next = "Sign in with a password, or get a new address with `vpctl dev up`.";
      const problem = "This address was used already, or has expired.";
      throw new Refusal(403, "token-used", `${problem} ${next}`);
    }
    return this.#session(name, user, PASSWORD_SECONDS);
  }

  /** The user of a session cookie, if it is valid. `skipsCache`: as S3 has the user now. */
  async authenticate(cookie: string | undefined, skipsCache = false): Promise<Caller | undefined> {
    const [name, expires, signature] = cookie?.split("~") ?? [];
    if (!name || !expires || !signature || Number(expires) < Date.now()) return undefined;
    // Another instance may have made the cookie after a change that is not in the cache yet.
    for (const isFresh of skipsCache ? [true] : [false, true]) {
      const user = await this.#active(name, isFresh);
      if (!user) continue;
      if (await this.#signer.isSigned(signed(name, expires, user), signature)) {
        return { owner: name, grant: { epoch: user.epoch ?? 0 } };
      }
    }
    return undefined;
  }

  async #session(name: string, user: User, seconds: number): Promise<Session> {
    const expires = String(Date.now() + seconds * 1000);
    const signature = await this.#signer.sign(signed(name, expires, user));
    return { user: name, cookie: `${name}~${expires}~${signature}`, seconds };
  }

  /** What an administrator has set for an owner. */
  async limits(name: string): Promise<Limits> {
    const user = await this.#read(name);
    return { quotaBytes: user?.quota_bytes, keepDays: keepDaysOf(user) };
  }

  /** Each owner whose videos expire, with the days. Reads only the users that have changed. */
  async keepDays(): Promise<[string, number][]> {
    const owners: [string, number][] = [];
    for (const { key, etag } of await this.#store.list(this.#buckets.cluster, USERS)) {
      const name = key.slice(USERS.length).replace(/\.json$/, "");
      let known = this.#keepDays.get(name);
      if (known?.etag !== etag) known = { etag, days: keepDaysOf(await this.#read(name, true)) };
      this.#keepDays.set(name, known);
      if (known.days !== null) owners.push([name, known.days]);
    }
    return owners;
  }

  async canSignIn(name: string, skipsCache = false): Promise<boolean> {
    return (await this.#active(name, skipsCache)) !== undefined;
  }

  async hasPassword(name: string): Promise<boolean> {
    return (await this.#active(name))?.password !== undefined;
  }

  /** Whether the access with which a token, a stream key or a link was made has ended. */
  async isRevoked(name: string, { epoch, token }: Grant = { epoch: 0 }): Promise<boolean> {
    let user = await this.#read(name);
    // The credential may be newer than the cache.
    if (epoch > (user?.epoch ?? 0)) user = await this.#read(name, true);
    if (user?.removed || epoch !== (user?.epoch ?? 0)) return true;
    if (!token) return false;
    return !(await this.#store.head(this.#buckets.cluster, keys.api_token(name, token)));
  }

  /** The record of a user who can sign in. */
  async #active(name: string, isFresh = false): Promise<User | undefined> {
    const user = await this.#read(name, isFresh);
    return user && !user.removed && (user.password ?? user.oidc) ? user : undefined;
  }

  async #read(name: string, isFresh = false): Promise<User | undefined> {
    // The client chooses the name in a cookie, and must not fill the cache with long ones.
    if (!isOwner(name)) return undefined;
    const cached = this.#users.get(name);
    if (cached && cached.until > Date.now() && !isFresh) return cached.user;
    const text = await this.#store.read(this.#buckets.cluster, keys.user(name));
    const user = text ? (JSON.parse(text) as User) : undefined;
    if (this.#users.size > 10_000) this.#users.clear();
    // Without the copy, V8 would keep the whole header from which the name was cut.
    this.#users.set(structuredClone(name), { user, until: Date.now() + CACHE_MS });
    return user;
  }

  async #change(name: string, change: (user: User) => User): Promise<User> {
    const user = await this.#store.update<User>(this.#buckets.cluster, keys.user(name), (user) => {
      if (!user) throw new Refusal(401, "signed-out", "Your account no longer exists.");
      return change(user);
    });
    this.#users.delete(name);
    return user;
  }
}

function keepDaysOf(user: User | undefined): number | null {
  return user?.removed?.delete_videos ? 0 : (user?.keep_days ?? null);
}

const USERS = "web/users/";
const sha256 = (text: string) => createHash("sha256").update(text).digest("hex");

/** What a cookie's signature covers. A change of any field ends the session. */
function signed(name: string, expires: string, user: User): string[] {
  const { password = "", oidc = "", sign_outs = 0, epoch = 0 } = user;
  return ["session", name, expires, password, oidc, String(sign_outs), String(epoch)];
}
