// Recent changes in the cluster, as sentences, from the events that the coordinators record
// (docs/contracts.md §5, `status.json`).

import type { Change } from "./schema.ts";

export interface Event {
  unix_ms: number;
  /** An instance or a slot. */
  subject: string;
  event: { kind: string; node?: string; silent_ms?: number; new_disk?: boolean; then?: string };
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

/** `kafka` of `kafka-2`. */
export function roleOf(slot: string): string {
  return slot.replace(/-\d+$/, "");
}

function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(ms < 9950 ? 1 : 0)}\u00a0s`;
}

/**
 * Newest first. `holders`: healthy slot → its current instance. `parts`: the roles of Kubernetes,
 * whose moves away from one instance are one change.
 */
export function changesOf(
  events: Event[],
  holders: Map<string, string>,
  parts: ReadonlySet<string> = new Set(),
): Change[] {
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
    if (kind === "node_lost" || (kind === "node_fenced" && !failures.has(subject))) {
      failures.set(subject, { unixMs: unix_ms, silentMs: silent_ms });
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
