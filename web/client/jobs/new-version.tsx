// The form that applies another recipe or other edits to the original of a finished job.

import { useState } from "preact/hooks";
import type { Job, JobReference } from "../../service/model/schema.ts";
import { callApi } from "../api/api.ts";
import { runAction } from "../ui/notices.ts";
import { getVideoPath, navigate } from "../ui/router.tsx";
import { RecipeOptions } from "../uploads/drop-zone.tsx";
import { EditFields, EditsState } from "../uploads/edits.tsx";

export function NewVersionForm({ job }: { job: Job }) {
  const [state] = useState(() => new EditsState(job.edits));
  const [recipe, setRecipe] = useState("");
  const [isSubmitting, setSubmitting] = useState(false);
  if (job.stream && !job.outputs.some(({ name }) => name === "recording.mp4")) return null;

  const submit = async () => {
    const body = { recipe: recipe || undefined, edits: await state.store(), clear_edits: true };
    const created = await callApi<JobReference>("POST", `/api/jobs/${job.job}/retry`, body);
    navigate(getVideoPath(created.job));
  };
  const onSubmit = (event: Event) => {
    event.preventDefault();
    if (state.error.value || isSubmitting) return;
    setSubmitting(true);
    void runAction(submit).finally(() => setSubmitting(false));
  };

  return (
    <details class="edits">
      <summary>Make a new version from the original</summary>
      <form onSubmit={onSubmit}>
        <label class="full">
          Recipe
          <select value={recipe} onChange={(event) => setRecipe(event.currentTarget.value)}>
            <option value="">{job.stream ? "The default" : `As before (${job.recipe})`}</option>
            <RecipeOptions />
          </select>
        </label>
        <EditFields state={state} />
        <small class="full">
          {job.destination
            ? "The new version replaces this one at its destination."
            : "This video and its link stay. The new one needs as much space again."}
        </small>
        <button type="submit" class="primary" aria-busy={isSubmitting}>
          Make new version
        </button>
      </form>
    </details>
  );
}
