// The form that adds subtitle files to a finished video, or replaces some.

import { useState } from "preact/hooks";
import type { Job, JobReference } from "../../service/model/schema.ts";
import { checkSubtitles, SUBTITLE_EXTENSIONS } from "../../service/model/subtitles.ts";
import { callApi } from "../api/api.ts";
import { findOutput, toResult } from "../player/job.ts";
import { runAction } from "../ui/notices.ts";
import { getVideoPath, navigate } from "../ui/router.tsx";
import { readSubtitleFile } from "../uploads/subtitles.ts";

export function AddSubtitlesForm({ job }: { job: Job }) {
  const [chosen, setChosen] = useState<File[]>([]);
  const [language, setLanguage] = useState("");
  const [isSubmitting, setSubmitting] = useState(false);
  if (job.state !== "done" || !findOutput(toResult(job), "transcode", "hls")) return null;
  const problem = checkSubtitles(chosen);

  const submit = async () => {
    const files = await Promise.all(chosen.map(readSubtitleFile));
    if (files.length === 1 && language.trim()) files[0]!.language = language.trim();
    const created = await callApi<JobReference>("POST", `/api/jobs/${job.job}/subtitles`, {
      files,
    });
    navigate(getVideoPath(created.job));
  };
  const onSubmit = (event: Event) => {
    event.preventDefault();
    if (problem || isSubmitting) return;
    setSubmitting(true);
    void runAction(submit).finally(() => setSubmitting(false));
  };

  return (
    <details class="edits">
      <summary>Add or replace subtitles</summary>
      <form onSubmit={onSubmit}>
        <label class="long">
          Subtitle files
          <input
            type="file"
            multiple
            required
            accept={SUBTITLE_EXTENSIONS.map((extension) => `.${extension}`).join(",")}
            onChange={(event) => setChosen([...(event.currentTarget.files ?? [])])}
          />
        </label>
        {chosen.length <= 1 && (
          <label class="long">
            Language, unless the file's name has it
            <input
              type="text"
              placeholder="de, German or pt-BR"
              value={language}
              onInput={(event) => setLanguage(event.currentTarget.value)}
            />
          </label>
        )}
        <p role="alert">{problem}</p>
        <small class="full">
          You get a new version, without waiting for the video to be encoded. This one and its link
          stay.
        </small>
        <button type="submit" class="primary" aria-busy={isSubmitting}>
          Add subtitles
        </button>
      </form>
    </details>
  );
}
