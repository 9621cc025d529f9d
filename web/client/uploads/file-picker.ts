// Files that the person chooses or drops. Where the browser gives a handle, the web app can open
// the file again after a reload.

import { isSubtitleFile, SUBTITLE_EXTENSIONS } from "../../service/model/subtitles.ts";
import { MAX_UPLOAD_GB } from "../../service/model/upload-limit.ts";

export interface PickedFile {
  file: File;
  handle?: FileSystemFileHandle;
  /** Where it is in a dropped directory, with a slash at the end. */
  directory?: string;
}

const EXTENSIONS =
  "mp4 m4v mov mkv webm avi mts m2ts ts wmv asf mpg mpeg vob 3gp 3g2 mxf " +
  "flv f4v ogv ogm dv rm rmvb divx gif m4a mp3 wav flac aac ogg opus";
const VIDEO_NAME = new RegExp(`\\.(${EXTENSIONS.replaceAll(" ", "|")})$`, "i");
const DOCUMENTS = "pdf|zip|json|xml|msword|rtf|x-7z|x-tar|gzip|vnd\\.(ms|openxml|oasis)";
const NON_VIDEO_TYPE = new RegExp(`^(text|font|model)/|^image/(?!gif)|^application/(${DOCUMENTS})`);

/** Opens the system's dialog. Resolves with nothing if the person closes it. */
export async function pickFiles(): Promise<PickedFile[]> {
  if (!window.showOpenFilePicker) return pickFilesWithInput();
  try {
    const handles = await window.showOpenFilePicker({ multiple: true });
    return await Promise.all(
      handles.map(async (handle) => ({ file: await handle.getFile(), handle })),
    );
  } catch (error) {
    if (error instanceof DOMException && error.name === "AbortError") return [];
    throw error;
  }
}

function pickFilesWithInput(): Promise<PickedFile[]> {
  return new Promise((resolve) => {
    const input = document.createElement("input");
    input.type = "file";
    input.multiple = true;
    const extensions = [...EXTENSIONS.split(" "), ...SUBTITLE_EXTENSIONS];
    input.accept = `video/*,audio/*,.${extensions.join(",.")}`;
    input.onchange = () => resolve([...(input.files ?? [])].map((file) => ({ file })));
    input.oncancel = () => resolve([]);
    input.click();
  });
}

/**
 * Returns the dropped files, including those inside directories. It must be called in the event
 * handler, because the browser empties the list afterwards.
 */
export async function readDroppedFiles(transfer: DataTransfer): Promise<PickedFile[]> {
  const items = [...transfer.items].filter((item) => item.kind === "file");
  const candidates = items.map((item) => ({
    file: item.getAsFile(),
    entry: item.webkitGetAsEntry?.(),
    handle: item.getAsFileSystemHandle?.(),
  }));
  const picked = await Promise.all(
    candidates.map(async ({ file, entry, handle }): Promise<PickedFile[]> => {
      const opened = await handle?.catch(() => null);
      if (opened instanceof FileSystemDirectoryHandle) return readDirectory(opened);
      // Without a handle, a directory looks like a file that cannot be read.
      if (!file || entry?.isDirectory) return [];
      return [{ file, ...(opened instanceof FileSystemFileHandle ? { handle: opened } : {}) }];
    }),
  );
  return picked.flat();
}

async function readDirectory(
  handle: FileSystemDirectoryHandle,
  parent = "",
): Promise<PickedFile[]> {
  const directory = `${parent}${handle.name}/`;
  const picked: PickedFile[] = [];
  for await (const entry of handle.values()) {
    if (entry instanceof FileSystemDirectoryHandle) {
      picked.push(...(await readDirectory(entry, directory)));
    } else if (
      entry instanceof FileSystemFileHandle &&
      (VIDEO_NAME.test(entry.name) || isSubtitleFile(entry.name))
    ) {
      picked.push({ file: await entry.getFile(), handle: entry, directory });
    }
  }
  return picked;
}

/** Returns why a file cannot be uploaded, if that is obvious. The server checks the content. */
export function checkFile(file: File): string | undefined {
  if (file.size === 0) return `"${file.name}" is empty. Check the file and choose it again.`;
  if (file.size > MAX_UPLOAD_GB * 1e9) {
    return `"${file.name}" is larger than ${MAX_UPLOAD_GB} GB. Split it, or make a smaller copy.`;
  }
  if (NON_VIDEO_TYPE.test(file.type) && !VIDEO_NAME.test(file.name)) {
    return `"${file.name}" is not a video.`;
  }
  return undefined;
}
