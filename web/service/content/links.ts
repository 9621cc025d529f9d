// What the owner of a share link gets to publish, and what its viewers can reach.

import { timingSafeEqual } from "node:crypto";
import type { Caller } from "../access/accounts.ts";
import { isFor, toShareTarget } from "../access/shares.ts";
import type { Shares, ShareTarget } from "../access/shares.ts";
import { ApiError } from "../common/api-error.ts";
import { mapConcurrently } from "../common/concurrency.ts";
import { limitLinkRate } from "../common/open-requests.ts";
import { ReadCache } from "../common/read-cache.ts";
import { IMMUTABLE_MAX_AGE_MS } from "../jobs/actions.ts";
import type { JobActions } from "../jobs/actions.ts";
import type { JobIndex } from "../jobs/job-index.ts";
import { ARCHIVE_MASTER_PLAYLIST } from "../live/playlists.ts";
import { isStreamId, refuseUnknownStream } from "../live/streams.ts";
import type { Streams } from "../live/streams.ts";
import { isFinished } from "../model/job-state.ts";
import type { Job, Link, LinkPage, NewStreamLink, SharedVideo } from "../model/schema.ts";
import { isJobId, sha256 } from "../storage/ids.ts";
import { LIVE_MASTER_PLAYLIST } from "../storage/records.ts";
import type { Share } from "../storage/records.ts";

const PAGE_SIZE = 100;
/** All viewers share one read of a link, so a revoked one works for at most this long. */
const LINK_MAX_AGE_MS = 2000;
/** The recipe fixes these endings, so they identify rows even if the plan is damaged. */
const VIEWER_FILE_NAME = /\.(mp4|m4s|m4a|jpe?g|m3u8|mpd|vtt)$/;

/** A valid link, and what it shows. Without a job, it belongs to the stream with this id. */
export interface OpenLink {
  id: string;
  share: Share;
  name: string;
  /** It has only the outputs that viewers may get. */
  job: Job | undefined;
}

interface Dependencies {
  shares: Shares;
  index: JobIndex;
  actions: JobActions;
  streams: Streams;
}

export class Links {
  readonly #dependencies: Dependencies;
  readonly #shares = new ReadCache<Share | undefined>(10_000);
  readonly #streamNames = new ReadCache<string | undefined>(1000);

  constructor(dependencies: Dependencies) {
    this.#dependencies = dependencies;
  }

  /** Throws unless the job belongs to this owner, and vp keeps its outputs. */
  async findJobTarget(owner: string, id: string): Promise<ShareTarget> {
    const job = await this.#dependencies.actions.getOwned(owner, id);
    if (!job.destination) return toShareTarget(job);

    const message = `This video is delivered to ${job.destination}, so serve it from there.`;
    throw new ApiError(409, "job-delivered", message);
  }

  /** Throws unless the stream belongs to this owner. */
  async findStreamTarget(owner: string, id: string): Promise<ShareTarget> {
    const name = isStreamId(id) ? await this.#dependencies.streams.readName(owner, id) : undefined;
    return name === undefined ? refuseUnknownStream() : { id, owner };
  }

  async create(
    target: ShareTarget,
    caller: Caller,
    options: NewStreamLink,
    origin: string,
  ): Promise<Link> {
    await this.#dependencies.shares.ensure(target, caller, options);
    return this.get(target, origin);
  }

  async get({ id, owner }: ShareTarget, origin: string): Promise<Link> {
    const link = await this.#find(id, await this.#readShare(id, 0));
    if (link?.share.owner === owner) return describeLink(link, origin);
    throw new ApiError(404, "link-unknown", "This has no link. Share it first.");
  }

  async delete(target: ShareTarget): Promise<void> {
    await this.#dependencies.shares.delete(target);
    this.#shares.expire(target.id);
  }

  async list(owner: string, after: string, origin: string): Promise<LinkPage> {
    const { shares } = this.#dependencies;
    const ids = await shares.listIds(owner, after, PAGE_SIZE + 1);
    const links = await mapConcurrently(ids.slice(0, PAGE_SIZE), async (id) =>
      this.#find(id, await shares.read(id)),
    );

    const own = links.flatMap((link) => (link?.share.owner === owner ? link : []));
    return {
      links: own.map((link) => describeLink(link, origin)),
      next: ids.length > PAGE_SIZE ? ids[PAGE_SIZE - 1]! : null,
    };
  }

  /** Makes revocations by this instance of the service take effect at once. */
  expireAll(): void {
    this.#shares.expireAll();
    this.#streamNames.expireAll();
  }

  /** Admits a viewer. It throws if the link is not valid. */
  async open(id: string, secret: string): Promise<OpenLink> {
    const isId = isJobId(id) || isStreamId(id);
    const share = isId ? await this.#readShare(id, LINK_MAX_AGE_MS) : undefined;
    const isAdmitted = share && isSameSecret(share.secret, secret);
    if (isAdmitted) limitLinkRate(id);

    const link = isAdmitted && (await this.#find(id, share));
    if (link) return link;
    const message = "This video is not shared any more. Ask its owner for a new link.";
    throw new ApiError(404, "not-shared", message);
  }

  #readShare(id: string, maxAgeMs: number): Promise<Share | undefined> {
    return this.#shares.get(id, maxAgeMs, () => this.#dependencies.shares.read(id));
  }

  /** Returns undefined if what the link has shown is deleted. */
  async #find(id: string, share: Share | undefined): Promise<OpenLink | undefined> {
    if (!share) return undefined;
    const { index, streams } = this.#dependencies;
    if (isStreamId(id)) {
      const readName = () => streams.readName(share.owner, id);
      const name = await this.#streamNames.get(`${share.owner}/${id}`, LINK_MAX_AGE_MS, readName);
      return name === undefined ? undefined : { id, share, name, job: undefined };
    }

    let job = await index.getWatched(id, IMMUTABLE_MAX_AGE_MS);
    if (!job || !isFinished(job) || !isFor(share, toShareTarget(job))) {
      job = await index.getWatched(id);
    }
    if (!job || !isFor(share, toShareTarget(job))) return undefined;

    const outputs = job.outputs.filter(({ name }) => VIEWER_FILE_NAME.test(name));
    return { id, share, name: job.file, job: { ...job, outputs } };
  }
}

function isSameSecret(left: string, right: string): boolean {
  return timingSafeEqual(Buffer.from(sha256(left)), Buffer.from(sha256(right)));
}

function describeLink({ id, share, name, job }: OpenLink, origin: string): Link {
  const base = `${origin}/api/shared/${id}/${share.secret}`;
  const locate = (kind: string) => {
    const output = job?.outputs.find((output) => output.kind === kind);
    return output ? `${base}/files/${encodeURIComponent(output.name)}` : null;
  };
  const isLive = !job || job.live !== null;

  return {
    job: job ? id : null,
    stream: job ? null : id,
    name,
    expires_unix_ms: share.expires_unix_ms ?? null,
    player_url: `${origin}/watch/${id}/${share.secret}`,
    hls_url: isLive ? `${base}/live/${LIVE_MASTER_PLAYLIST}` : locate("hls"),
    mp4_url: locate("transcode") ?? locate("excerpt"),
    poster_url: locate("poster"),
    archive_url: share.includes_archive
      ? `${base}/archive/{from}/{to}/${ARCHIVE_MASTER_PLAYLIST}`
      : null,
  };
}

/**
 * `broadcast` is the newest one of a stream. Reasons and notes are left out, because they can quote
 * the exception of a function, which has seen the frames before any transform.
 */
export function describeSharedVideo(
  { share, name, job }: OpenLink,
  broadcast: Job | undefined,
): SharedVideo {
  const { job: id = "", live } = job ?? broadcast ?? {};
  return {
    file: name,
    duration_s: job?.duration_s ?? null,
    outputs: job?.outputs ?? [],
    contact_sheet: job?.contact_sheet ?? null,
    live: live ? { job: id, is_playable: live.is_playable, has_ended: live.has_ended } : null,
    is_stream: !job,
    includes_archive: share.includes_archive,
    is_final: job !== undefined && isFinished(job),
    expires_unix_ms: share.expires_unix_ms ?? null,
  };
}
