// The cluster's status for the page. The leading coordinator writes it to the cluster bucket.

import { changesOf, KUBERNETES, roleOf, shortName } from "./cluster-changes.ts";
import type { Event } from "./cluster-changes.ts";
import { log } from "./log.ts";
import type { Store } from "./s3.ts";
import type { Cluster, Instance, Workers } from "./schema.ts";

/** Pause between two reads while somebody watches. */
const EVERY_MS = 1000;
/** An older status is outdated. The leader writes one every 10 s. */
const CURRENT_MS = 30_000;
const CHANGES = 6;
/** Instances listed per zone. Of the others, the page shows only the number. */
const SHOWN = 40;

/** docs/reference/storage.md. */
export interface Status {
  written_unix_ms: number;
  health: Cluster["health"];
  reasons: string[];
  jobs_blocked: string | null;
  tolerates: number;
  leader: { number: number; since_unix_ms: number };
  coordinators: { number: number; instance: string | null; zone: string; answers: boolean }[];
  groups: { workers?: Workers & { size: number } };
  nodes: {
    instance: string;
    zone: string;
    lifecycle: "ready" | "draining" | "lost" | "fenced";
    group: "core" | "workers";
    /** Why it leaves. Null: it stays. */
    leaving: string | null;
    slots: { name: string; healthy: boolean }[];
  }[];
  /** Roles and pods that are shown as one service. */
  kubernetes_parts: string[];
  events: Event[];
}

/** Undefined: it has left as planned. */
function stateOf({ lifecycle, leaving, slots }: Status["nodes"][0]): Instance["state"] | undefined {
  if (lifecycle === "lost" || lifecycle === "fenced")
    return leaving && !slots.length ? undefined : "failed";
  if (leaving) return "leaving";
  return lifecycle === "ready" ? "running" : "draining";
}

function workersOf({ groups: { workers } }: Status): Workers | null {
  if (!workers) return null;
  const { ready, unhealthy, booting, leaving, min, max } = workers;
  return { ready, unhealthy, booting, leaving, min, max };
}

export function clusterOf(status: Status, nowUnixMs: number): Cluster {
  const { leader, written_unix_ms, health, reasons, tolerates } = status;
  const zones = new Map<string, Instance[]>();
  const add = (zone: string, instance: Omit<Instance, "name">) => {
    const known = zones.get(zone) ?? [];
    known.push({ name: shortName(instance.instance), ...instance });
    zones.set(zone, known);
  };
  for (const { number, instance, zone, answers } of status.coordinators) {
    const name = `coordinator ${number}`;
    const slots = [{ name, service: "coordinator", is_part: false, healthy: answers }];
    add(zone, {
      instance: instance ?? `coordinator-${number}`,
      state: answers ? "running" : "failed",
      leads: number === leader.number,
      slots,
    });
  }
  const parts = new Set(status.kubernetes_parts);
  // Of a large zone only the first are listed. Those that run the fewest services come last.
  const isReady = ({ lifecycle }: Status["nodes"][0]) => Number(lifecycle === "ready");
  const nodes = status.nodes.toSorted(
    (a, b) => isReady(a) - isReady(b) || b.slots.length - a.slots.length,
  );
  for (const node of nodes) {
    const { instance, zone, slots: held } = node;
    const slots = held.map(({ name, healthy }) => {
      const is_part = parts.has(roleOf(name));
      return { name, service: is_part ? KUBERNETES : roleOf(name), is_part, healthy };
    });
    const state = stateOf(node);
    if (state) add(zone, { instance, state, leads: false, slots });
  }
  const holders = status.nodes.flatMap(({ instance, slots }) =>
    slots.filter(({ healthy }) => healthy).map(({ name }) => [name, instance] as const),
  );
  const election = {
    unix_ms: leader.since_unix_ms,
    subject: `coordinator ${leader.number}`,
    text: "became the leader.",
  };
  const core = new Set(nodes.filter(({ group }) => group === "core").map((one) => one.instance));
  const changes = [...changesOf(status.events, new Map(holders), parts, core), election].sort(
    (a, b) => b.unix_ms - a.unix_ms,
  );
  return {
    written_unix_ms,
    jobs_blocked: status.jobs_blocked,
    is_current: nowUnixMs - written_unix_ms < CURRENT_MS,
    health,
    reasons,
    tolerates,
    instances: [...zones.values()].flat().filter(({ state }) => state !== "failed").length,
    workers: workersOf(status),
    zones: [...zones].sort().map(([name, all]) => ({
      name,
      instances: all.slice(0, SHOWN),
      more: Math.max(0, all.length - SHOWN),
    })),
    changes: changes.slice(0, CHANGES),
  };
}

/** Compares everything except the time of writing. */
function isSame(a: Cluster, b: Cluster | null): boolean {
  return (
    b !== null &&
    JSON.stringify({ ...a, written_unix_ms: 0 }) === JSON.stringify({ ...b, written_unix_ms: 0 })
  );
}

export type Listener = (cluster: Cluster) => void;

export class ClusterWatch {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #listeners = new Set<Listener>();
  #status: Status | undefined;
  #last: Cluster | null = null;
  #timer: NodeJS.Timeout | undefined;
  #isFailing = false;

  constructor(store: Store, bucket: string) {
    this.#store = store;
    this.#bucket = bucket;
  }

  /** Null: no coordinator has written yet, or this service runs without a cluster. */
  async read(): Promise<Cluster | null> {
    try {
      const text = await this.#store.read(this.#bucket, "status.json");
      this.#status = text === undefined ? undefined : JSON.parse(text);
      this.#isFailing = false;
    } catch (error) {
      // The page keeps the last status, and marks it when it is outdated.
      if (!this.#isFailing) log.warn("the cluster's status cannot be read", { error });
      this.#isFailing = true;
    }
    return this.#status ? clusterOf(this.#status, Date.now()) : null;
  }

  /** Reports the status now and each change, until the returned function is called. */
  watch(listener: Listener): () => void {
    this.#listeners.add(listener);
    if (this.#last) listener(this.#last);
    if (!this.#timer) this.#schedule(0);
    return () => this.#listeners.delete(listener);
  }

  stop(): void {
    this.#listeners.clear();
    clearTimeout(this.#timer);
  }

  #schedule(pause: number): void {
    this.#timer = setTimeout(async () => {
      const cluster = await this.read();
      if (cluster && !isSame(cluster, this.#last))
        for (const listener of this.#listeners) listener(cluster);
      this.#last = cluster;
      this.#timer = undefined;
      if (this.#listeners.size) this.#schedule(EVERY_MS);
    }, pause);
  }
}
