// What the picture of the cluster shows of the instances in one zone.

import type { Instance } from "../service/schema.ts";

/** Up to this many similar instances have a box each. More share one. */
const MAX_SIMILAR = 2;

export interface Box {
  /** Stays the same while the box exists. */
  key: string;
  /** They have the same state and run the same services. */
  instances: [Instance, ...Instance[]];
  entries: Entry[];
}

export interface Entry {
  name: string;
  healthy: boolean;
}

/** One entry for each name. It is healthy if all its slots are. Kubernetes comes last. */
function entriesOf({ slots }: Instance, by: "name" | "service"): Entry[] {
  const sorted = slots.toSorted((a, b) => Number(a.is_part) - Number(b.is_part));
  const named = Map.groupBy(sorted, (slot) => (slot.is_part ? slot.service : slot[by]));
  return [...named].map(([name, all]) => ({ name, healthy: all.every((slot) => slot.healthy) }));
}

function kindOf(instance: Instance): string {
  const { state, slots } = instance;
  if (state === "failed") return state;
  const services = new Set(slots.map(({ service }) => service));
  return `${state} ${[...services].sort()} ${slots.every(({ healthy }) => healthy)}`;
}

/** Single instances in the given order, then the boxes that several share. */
export function boxesOf(instances: Instance[]): Box[] {
  const similar = Map.groupBy(instances, (one) => (one.leads ? "leader" : kindOf(one)));
  const shared = [...similar].filter(([, all]) => all.length > MAX_SIMILAR);
  const sharing = new Set(shared.flatMap(([, all]) => all));
  const single = instances.filter((one) => !sharing.has(one));
  return [
    ...single.map((one): Box => {
      return { key: one.instance, instances: [one], entries: entriesOf(one, "name") };
    }),
    ...shared.map(([key, members]): Box => {
      const instances = members as Box["instances"];
      const entries = entriesOf(instances[0], "service").map(({ name }) => {
        const slots = instances.flatMap((one) => one.slots).filter((one) => one.service === name);
        return { name, healthy: slots.every(({ healthy }) => healthy) };
      });
      return { key, instances, entries };
    }),
  ];
}
