// Recent changes in the cluster, as sentences, from the events that the coordinators record
// (docs/reference/storage.md, `status.json`).

import type { Change } from "./schema.ts";

export interface Event {
  unix_ms: number;
  /** An instance, a slot or a group. */
  subject: string;
  event: {
    kind: string;
    node?: string;
    silent_ms?: number;
    new_disk?: boolean;
    then?: string;
    why?: unknown;
    from?: number | Launch;
    to?: number | Launch;
    size?: number;
  };
}

interface Launch {
  instance_type: string;
  image: string;
}

interface Failure {
  unixMs: number;
  /** Time without heartbeats. Undefined: EC2 reported that the instance is terminated. */
  silentMs: number | undefined;
  successor?: { instance: string; unixMs: number };
}

/** Ids have 17 hex digits. People compare the first ones. */
export function shortName(instance: string): string {
  return instance.slice(0, 7);
}

export const KUBERNETES = "kubernetes";

/** Each worker has one slot of this role. It ends with its instance, and never moves. */
const WORKER = "spark-worker";

/** Why AWS makes an instance leave. Other reasons are part of a change of its group. */
const NOTICES: Record<string, string> = {
  maintenance: "leaves before maintenance by AWS.",
  spot: "leaves, because AWS takes the spot instance back.",
  terminating: "leaves, because AWS terminates it.",
};

/** `kafka` of `kafka-2`. */
export function roleOf(slot: string): string {
  return slot.replace(/-\d+$/, "");
}

function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(ms < 9950 ? 1 : 0)}\u00a0s`;
}

/** The text for a planned change of a group or an instance. */
function plannedText({ kind, why, from, to, size }: Event["event"]): string | undefined {
  if (kind === "group_scaled") {
    const way = Number(to) > Number(from) ? "out" : "in";
    return `scaled ${way} from ${from} to ${to} ${to === 1 ? "instance" : "instances"}.`;
  }
  if (kind === "group_bounds_changed") return `got new limits. The size is ${size}.`;
  if (kind === "resize_started" && typeof from === "object" && typeof to === "object") {
    const isSameType = from.instance_type === to.instance_type;
    if (isSameType && from.image === to.image) return "began to undo a change.";
    const target = isSameType ? "a new image" : to.instance_type;
    return `began to change to ${target}, one instance at a time.`;
  }
  if (kind === "resize_halted") return "stopped changing, because a new instance failed.";
  if (kind === "resize_finished") return "finished changing: all instances are replaced.";
  return kind === "node_leaving" ? NOTICES[String(why)] : undefined;
}

/**
 * Newest first. `holders`: healthy slot → its current instance. `parts`: the roles of Kubernetes,
 * whose moves away from one instance are one change. `core`: the instances of that group.
 */
export function changesOf(
  events: Event[],
  holders: Map<string, string>,
  parts: ReadonlySet<string> = new Set(),
  core: ReadonlySet<string> = new Set(),
): Change[] {
  /** Instances that leave. Their end is no failure. */
  const leavers = new Set<string>();
  /** They leave when their replacement is ready. If a resize halts before, they stay. */
  const chosen = new Set<string>();
  /** Workers that were added and have not joined yet. They replace nobody. */
  let awaited = 0;
  const failures = new Map<string, Failure>();
  /** Moving slot → the instance that it leaves, and since when. */
  const moves = new Map<string, { from: string; unixMs: number }>();
  const releasing = new Map<string, number>();
  const changes: Change[] = [];
  /** Instance → the change of the last part of Kubernetes that left it. */
  const partsLeft = new Map<string, Change>();
  const partLeft = (from: string, unix_ms: number, text: string) =>
    partsLeft.set(from, { unix_ms, subject: KUBERNETES, text });
  for (const { unix_ms, subject, event } of events) {
    const { kind, node = "", silent_ms } = event;
    const planned = plannedText(event);
    const name = kind === "node_leaving" ? shortName(subject) : subject;
    if (planned) changes.push({ unix_ms, subject: name, text: planned });
    if (roleOf(subject) === WORKER && kind !== "slot_hung") continue;
    if (kind === "group_scaled") {
      awaited = Math.max(0, awaited + Number(event.to) - Number(event.from));
    } else if (kind === "node_leaving") {
      (event.why === "resize" || event.why === "maintenance" ? chosen : leavers).add(subject);
    } else if (kind === "node_drain_started") {
      if (chosen.has(subject)) leavers.add(subject);
    } else if (kind === "node_lost" || (kind === "node_fenced" && !failures.has(subject))) {
      if (!leavers.has(subject)) failures.set(subject, { unixMs: unix_ms, silentMs: silent_ms });
    } else if (kind === "node_joined" && awaited > 0 && !core.has(subject)) {
      awaited -= 1;
    } else if (kind === "node_joined") {
      // The Auto Scaling group starts one new instance for each that it lost.
      const failure = [...failures.values()].find(({ successor }) => !successor);
      if (failure) failure.successor = { instance: subject, unixMs: unix_ms };
    } else if (kind === "slot_releasing") {
      releasing.set(subject, unix_ms);
    } else if (kind === "slot_released") {
      moves.set(subject, { from: node, unixMs: releasing.get(subject) ?? unix_ms });
    } else if (kind === "slot_unassigned") {
      const failure = failures.get(node);
      moves.set(subject, {
        from: node,
        unixMs: failure ? failure.unixMs - (failure.silentMs ?? 0) : unix_ms,
      });
    } else if (kind === "slot_removed") {
      moves.delete(subject);
    } else if (kind === "slot_hung") {
      changes.push({ unix_ms, subject, text: "did not respond and was restarted." });
    } else if (kind === "slot_healthy") {
      const move = moves.get(subject);
      if (!move) continue;
      moves.delete(subject);
      if (parts.has(roleOf(subject)) && move.from !== node) {
        const took = seconds(unix_ms - move.unixMs);
        partLeft(move.from, unix_ms, `moved away from ${shortName(move.from)} in ${took}.`);
        continue;
      }
      const how = event.new_disk ? "" : " with its disk";
      const way =
        move.from === node
          ? `restarted on ${shortName(node)}`
          : `moved from ${shortName(move.from)} to ${shortName(node)}${how}`;
      changes.push({ unix_ms, subject, text: `${way} in ${seconds(unix_ms - move.unixMs)}.` });
    }
  }
  for (const [subject, { from, unixMs }] of moves) {
    const to = holders.get(subject);
    // A new leader records no event for slots that are already healthy.
    const text = to
      ? `moved from ${shortName(from)} to ${shortName(to)}.`
      : `is moving away from ${shortName(from)}.`;
    if (!parts.has(roleOf(subject))) changes.push({ unix_ms: unixMs, subject, text });
    else if (!to) partLeft(from, unixMs, text);
    else if (!partsLeft.has(from)) partLeft(from, unixMs, `moved away from ${shortName(from)}.`);
  }
  changes.push(...partsLeft.values());
  for (const [instance, { unixMs, silentMs, successor }] of failures) {
    const what =
      silentMs === undefined ? "was terminated." : `failed. Detected in ${seconds(silentMs)}.`;
    const then = successor
      ? ` Replaced by ${shortName(successor.instance)} after ${seconds(successor.unixMs - unixMs)}.`
      : "";
    changes.push({ unix_ms: unixMs, subject: shortName(instance), text: what + then });
  }
  return changes.sort((a, b) => b.unix_ms - a.unix_ms);
}
