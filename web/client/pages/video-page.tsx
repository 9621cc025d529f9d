// The page of one video.

import { useEffect, useState } from "preact/hooks";
import { isFinished } from "../../service/model/job-state.ts";
import type { Job } from "../../service/model/schema.ts";
import { ApiError, callApi } from "../api/api.ts";
import { addJobs, jobs, removeJob } from "../api/events.ts";
import { retry } from "../api/retry.ts";
import { isOwn } from "../api/session.ts";
import { AddSubtitlesForm } from "../jobs/add-subtitles.tsx";
import { JobCard } from "../jobs/job-card.tsx";
import { NewVersionForm } from "../jobs/new-version.tsx";
import { OutputList } from "../jobs/output-list.tsx";
import { LinkSection } from "../jobs/share.tsx";
import { Timeline } from "../jobs/timeline.tsx";
import { Archive } from "../player/archive.tsx";
import { toResult } from "../player/job.ts";
import { formatBytes, formatDateTime } from "../ui/format.ts";
import { describeError } from "../ui/notices.ts";
import { Missing } from "../ui/router.tsx";

export function VideoPage({ id }: { id: string }) {
  /** What the page says if it has no job, now or later. It is undefined while the job loads. */
  const [whyMissing, setWhyMissing] = useState<string>();
  useEffect(() => {
    const controller = new AbortController();
    const load = async () => {
      try {
        const request = () => callApi<Job>("GET", `/api/jobs/${id}`);
        addJobs([await retry(request, { signal: controller.signal })]);
        setWhyMissing("It was deleted.");
      } catch (error) {
        if (error instanceof ApiError && error.status === 404) removeJob(id);
        setWhyMissing(describeError(error));
      }
    };
    void load();
    return () => controller.abort();
  }, [id]);

  const job = jobs.value.get(id);
  if (!job) return whyMissing ? <Missing title="No such video" reason={whyMissing} /> : null;

  return (
    <>
      <JobCard job={job}>
        {job.outputs.length > 1 && <OutputList result={toResult(job)} />}
        {job.stream && job.archive && isFinished(job) && !job.outputs.length && (
          <Archive path={`/api/streams/${job.stream}`} rowsNames={job.archive.rows} canExport />
        )}
        {isFinished(job) && <Timeline job={job} />}
      </JobCard>
      {isOwn(job) && isFinished(job) && <NewVersionForm key={job.job} job={job} />}
      {isOwn(job) && <AddSubtitlesForm key={`subtitles ${job.job}`} job={job} />}
      <Details job={job} />
      {isOwn(job) && !job.destination && (
        <LinkSection subject={job} outputCount={job.outputs.length} />
      )}
    </>
  );
}

function Details({ job }: { job: Job }) {
  const metadata = Object.entries(job.metadata).map(([key, value]) => (
    <div key={key}>
      {key}: {value}
    </div>
  ));
  const details = {
    Id: <code>{job.job}</code>,
    Submitted: formatDateTime(job.submitted_unix_ms),
    Recipe: job.recipe,
    Original: job.bytes && formatBytes(job.bytes),
    Owner: !isOwn(job) && job.owner,
    Stream: job.stream && <a href={`/streams/${job.stream}`}>{job.stream}</a>,
    Metadata: metadata.length > 0 && metadata,
    Destination: job.destination,
  };

  return (
    <section aria-labelledby="details">
      <h2 id="details">Details</h2>
      <dl class="panel details">
        {Object.entries(details)
          .filter(([, value]) => value)
          .map(([name, value]) => (
            <div key={name}>
              <dt>{name}</dt>
              <dd>{value}</dd>
            </div>
          ))}
      </dl>
    </section>
  );
}
