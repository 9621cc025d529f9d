// The cluster as a picture: instances by zone, what runs on them, and what changed lately.

import { boxesOf } from "./cluster-boxes.ts";
import type { Box } from "./cluster-boxes.ts";
import { now } from "./events.ts";
import { count } from "./format.ts";
import type { Cluster, Instance, Workers } from "../service/schema.ts";

const HEALTH = {
  healthy: { word: "All systems operational.", class: "" },
  degraded: { word: "Degraded performance.", class: "warn" },
  no_tolerance: { word: "Redundancy lost.", class: "warn" },
  quorum_lost: { word: "Outage.", class: "danger" },
};

/** The picture names this many reasons and slots that are not ready. The whole list has all. */
const REASONS = 3;
const NOT_READY = 4;

/** One sentence for the top of the page. */
export function ClusterHealth({ cluster }: { cluster: Cluster }) {
  const { instances, tolerates, written_unix_ms, is_current, health } = cluster;
  if (!is_current) {
    return (
      <>
        <b class="warn">Cluster status unknown.</b>{" "}
        <span>The last report is from {clock(written_unix_ms)}</span>
      </>
    );
  }
  const spare = `${count(instances, "instance")}, ${tolerates || "none"} can fail without downtime`;
  return (
    <>
      <b class={HEALTH[health].class}>{HEALTH[health].word}</b>{" "}
      <span>
        {health === "quorum_lost" ? "Processing continues when the cluster has recovered" : spare}
      </span>
    </>
  );
}

/** Instance → position of its box, which stays when other instances start or end. */
const places = new Map<string, number>();

function placeOf({ instance }: Instance): number {
  const place = places.get(instance) ?? places.size;
  places.set(instance, place);
  return place;
}

function Instances({ box: { instances, entries } }: { box: Box }) {
  const [{ instance, name, state, leads }, ...others] = instances;
  const note = state === "running" ? (leads ? " · leader" : "") : ` · ${state}`;
  const title = others.length ? count(instances.length, "instance") : name;
  return (
    <li
      class={leads && state !== "failed" ? "leader" : state}
      title={others.length ? undefined : instance}
    >
      <small>
        {state === "failed" ? <s>{title}</s> : title}
        {note}
      </small>
      {others.length > 0 && (
        <div class="marks">
          {instances.map((one) => (
            <i key={one.instance} title={one.instance} />
          ))}
        </div>
      )}
      {/* A new key highlights the entry. */}
      {state !== "failed" &&
        entries.map(({ name, healthy }) => (
          <div key={name} class={healthy ? "entry" : "entry soft"}>
            <Name name={name} />
            {!healthy && (state === "leaving" ? " (stopping)" : " (not ready)")}
          </div>
        ))}
    </li>
  );
}

/** A booting worker has no box yet, because its zone is not known. */
function WorkerCount({ workers }: { workers: Workers }) {
  const { min, max } = workers;
  const states = (["ready", "unhealthy", "booting", "leaving"] as const).filter(
    (state) => workers[state] > 0,
  );
  const marks = states.flatMap((state) => Array<string>(workers[state]).fill(state));
  const counts = states.map((state) => `${workers[state]} ${state}`).join(", ");
  return (
    <div class="workers">
      <p class="note">
        <b>Workers:</b> {counts || "none"}
        {min < max && ` (up to ${max})`}
      </p>
      <div class="marks">
        {marks.map((state, at) => (
          <i key={at} class={state} />
        ))}
      </div>
    </div>
  );
}

/** Never broken after a hyphen. */
function Name({ name }: { name: string }) {
  return <span class="name">{name}</span>;
}

function Reasons({ reasons }: { reasons: string[] }) {
  return reasons.map((reason) => (
    <p key={reason} class="note">
      {unbroken(reason)}.
    </p>
  ));
}

function Problems({ cluster: { reasons, zones } }: { cluster: Cluster }) {
  const notReady = zones
    .flatMap(({ instances }) => instances)
    .filter(({ state }) => state !== "failed" && state !== "leaving")
    .flatMap(({ slots }) => slots.filter(({ healthy }) => !healthy).map(({ name }) => name));
  const named = notReady.slice(0, NOT_READY).join(", ");
  const rest = notReady.length > NOT_READY ? ` and ${notReady.length - NOT_READY} more` : "";
  return (
    <>
      <Reasons reasons={reasons.slice(0, REASONS)} />
      {named && <p class="note">Not ready: {unbroken(`${named}${rest}.`)}</p>}
    </>
  );
}

function described({ name, healthy }: Instance["slots"][0]): string {
  return healthy ? name : `${name} (not ready)`;
}

function WholeList({ cluster: { zones, reasons, is_current } }: { cluster: Cluster }) {
  return (
    <details class="whole">
      <summary>All instances and services</summary>
      {is_current && <Reasons reasons={reasons.slice(REASONS)} />}
      {zones.map((zone) => (
        <ul key={zone.name} aria-label={`Services in ${zone.name}`}>
          {zone.instances.map(({ instance, state, slots }) => (
            <li key={instance}>
              <b>{instance}</b> · {zone.name}
              {state !== "running" && ` · ${state}`}
              <p>{unbroken(slots.map(described).join(", "))}</p>
            </li>
          ))}
        </ul>
      ))}
    </details>
  );
}

export function ClusterPicture({ cluster }: { cluster: Cluster }) {
  const { zones, workers, changes, health, is_current } = cluster;
  const inOrder = (instances: Instance[]) =>
    instances
      .map((instance) => ({ instance, place: placeOf(instance) }))
      .sort((a, b) => a.place - b.place)
      .map(({ instance }) => instance);
  return (
    <aside aria-label="Cluster">
      <h2>Cluster</h2>
      <article>
        <ul class="zones">
          {zones.map(({ name, instances, more }) => (
            <li key={name}>
              <b>{name}</b>
              <ul aria-label={`Instances in ${name}`}>
                {boxesOf(inOrder(instances)).map((box) => (
                  <Instances key={box.key} box={box} />
                ))}
              </ul>
              {more > 0 && `and ${more} more`}
            </li>
          ))}
        </ul>
        {workers && <WorkerCount workers={workers} />}
        {is_current && health !== "healthy" && <Problems cluster={cluster} />}
        <WholeList cluster={cluster} />
      </article>
      <h2>Recent changes</h2>
      <article>
        <ul class="moves">
          {changes.map(({ unix_ms, subject, text }) => (
            <li key={`${unix_ms} ${subject}`}>
              <b>{unbroken(subject)}</b> {unbroken(text)}{" "}
              <time dateTime={new Date(unix_ms).toISOString()}>{clock(unix_ms)}</time>
            </li>
          ))}
        </ul>
      </article>
    </aside>
  );
}

/** Keeps the names of instances and services in a text on one line. */
function unbroken(text: string) {
  return text
    .split(/(\w+(?:-\w+)+[.,;]?)/)
    .map((part, at) => (at % 2 ? <Name key={at} name={part} /> : part));
}

/** `14:02`, with the date if it was not today. */
function clock(unixMs: number): string {
  const date = new Date(unixMs);
  const isToday = date.toDateString() === new Date(now()).toDateString();
  const day = isToday
    ? ""
    : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })}, `;
  return day + date.toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });
}
