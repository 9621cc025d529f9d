// Takes the videos that a person chooses, or drops on any page.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import type { Recipe } from "../../service/model/schema.ts";
import { MAX_UPLOAD_GB } from "../../service/model/upload-limit.ts";
import { callApi } from "../api/api.ts";
import { waitForValue } from "../api/wait-for-value.ts";
import { runAction, showNotices } from "../ui/notices.ts";
import { navigate } from "../ui/router.tsx";
import { checkTrim, nextEdits, takeEdits } from "./edits.tsx";
import { checkFile, pickFiles, readDroppedFiles } from "./file-picker.ts";
import type { PickedFile } from "./file-picker.ts";
import { attachSubtitles } from "./subtitles.ts";
import { startUploads } from "./uploads.ts";

export const recipes = signal<Recipe[]>([]);
const selectedRecipe = signal("");
/** It is true while files are being dragged over the window. */
const isDragging = signal(false);

async function addFiles(picked: PickedFile[]): Promise<void> {
  if (!picked.length) return;
  navigate("/");
  const editsError = nextEdits.error.value;
  if (editsError) {
    return showNotices(`Nothing was uploaded, because an edit is wrong. ${editsError}`);
  }
  const { videos, problems: subtitleProblems } = await attachSubtitles(picked);
  const problems = await Promise.all(videos.map(({ file }) => checkFile(file) ?? checkTrim(file)));
  const accepted = videos.filter((_, index) => !problems[index]);
  showNotices(...problems.flatMap((sentence) => sentence ?? []), ...subtitleProblems);
  // Files can be dropped before the service has sent the recipes.
  if (accepted.length) {
    await startUploads(accepted, await waitForValue(selectedRecipe), await takeEdits());
  }
}

export const chooseVideos = (): Promise<void> => runAction(async () => addFiles(await pickFiles()));

export async function loadRecipes(): Promise<void> {
  recipes.value = await callApi<Recipe[]>("GET", "/api/recipes");
  const lastUsed = localStorage.getItem("recipe");
  selectedRecipe.value =
    recipes.value.find((available) => available.name === lastUsed)?.name ??
    recipes.value[0]?.name ??
    "";
}

/** Uploads files that are dropped anywhere. */
export function useFileDrop(): void {
  useEffect(() => {
    const listeners = new AbortController();
    let leaveTimer: ReturnType<typeof setTimeout>;
    const hasFiles = (event: DragEvent) => event.dataTransfer?.types.includes("Files");

    const onDragOver = (event: DragEvent) => {
      if (!hasFiles(event)) return;
      event.preventDefault();
      isDragging.value = true;
      clearTimeout(leaveTimer);
      // The event repeats while the files are above the window. No other event reliably reports
      // that they left.
      leaveTimer = setTimeout(() => (isDragging.value = false), 200);
    };

    const onDrop = (event: DragEvent) => {
      if (!event.dataTransfer || !hasFiles(event)) return;
      event.preventDefault();
      isDragging.value = false;
      const files = readDroppedFiles(event.dataTransfer);
      void runAction(async () => {
        const picked = await files;
        if (picked.length) {
          await addFiles(picked);
        } else {
          showNotices(
            "No videos were found in what you dropped. " +
              "If it was a folder, open it and choose the videos in it.",
          );
        }
      });
    };

    addEventListener("dragover", onDragOver, { signal: listeners.signal });
    addEventListener("drop", onDrop, { signal: listeners.signal });
    return () => listeners.abort();
  }, []);
}

export function RecipeOptions() {
  return recipes.value.map(({ name, summary }) => (
    <option key={name} value={name}>
      {summary[0]?.toUpperCase() + summary.slice(1)}
    </option>
  ));
}

export function DropZone({ isLarge }: { isLarge: boolean }) {
  return (
    <section
      class={`drop ${isDragging.value ? "dragging" : ""} ${isLarge ? "large" : ""}`}
      aria-label="Upload"
    >
      <div>
        <b>{isDragging.value ? "Drop to upload" : "Drop videos anywhere"}</b>
        <small>
          Up to {MAX_UPLOAD_GB} GB per file. Subtitle files can come with them. If you close this
          page, uploads resume when you come back.
        </small>
      </div>
      <select
        aria-label="Recipe"
        value={selectedRecipe.value}
        onChange={(event) => {
          selectedRecipe.value = event.currentTarget.value;
          localStorage.setItem("recipe", selectedRecipe.value);
        }}
      >
        <RecipeOptions />
      </select>
      <button type="button" class="primary" onClick={chooseVideos}>
        Choose videos
      </button>
    </section>
  );
}
