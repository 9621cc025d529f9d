// Files that the person chooses or drops. Where the browser gives a handle, the page can open the
// file again after a reload.

import { MAX_UPLOAD_GB } from "../service/upload-limit.ts";

export interface Picked {
  file: File;
  handle?: FileSystemFileHandle;
}

const EXTENSIONS =
  "mp4 m4v mov mkv webm avi mts m2ts ts wmv asf mpg mpeg vob 3gp 3g2 mxf " +
  "flv f4v ogv ogm dv rm rmvb divx gif m4a mp3 wav flac aac ogg opus";
const VIDEO_NAME = new RegExp(`\\.(${EXTENSIONS.replaceAll(" ", "|")})$`, "i");
const DOCUMENTS = "pdf|zip|json|xml|msword|rtf|x-7z|x-tar|gzip|vnd\\.(ms|openxml|oasis)";
const OTHER_TYPE = new RegExp(`^(text|font|model)/|^image/(?!gif)|^application/(${DOCUMENTS})`);

/** Opens the system's dialog. Resolves with nothing if the person closes it. */
export async function choose(): Promise<Picked[]> {
  if (!window.showOpenFilePicker) return chooseByInput();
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

function chooseByInput(): Promise<Picked[]> {
  return new Promise((done) => {
    const input = document.createElement("input");
    input.type = "file";
    input.multiple = true;
    input.accept = `video/*,audio/*,.${EXTENSIONS.replaceAll(" ", ",.")}`;
    input.onchange = () => done([...(input.files ?? [])].map((file) => ({ file })));
    input.oncancel = () => done([]);
    input.click();
  });
}

/**
 * The files of a drop, also those inside directories. Must be called in the event handler: afterwards
 * the list is empty.
 */
export async function dropped(transfer: DataTransfer): Promise<Picked[]> {
  const items = [...transfer.items].filter((item) => item.kind === "file");
  const found = items.map((item) => ({
    file: item.getAsFile(),
    entry: item.webkitGetAsEntry?.(),
    handle: item.getAsFileSystemHandle?.(),
  }));
  const picked = await Promise.all(
    found.map(async ({ file, entry, handle }): Promise<Picked[]> => {
      const opened = await handle?.catch(() => null);
      if (opened instanceof FileSystemDirectoryHandle) return readDirectory(opened);
      // Without a handle, a directory looks like a file that cannot be read.
      if (!file || entry?.isDirectory) return [];
      return [{ file, ...(opened instanceof FileSystemFileHandle ? { handle: opened } : {}) }];
    }),
  );
  return picked.flat();
}

async function readDirectory(directory: FileSystemDirectoryHandle): Promise<Picked[]> {
  const picked: Picked[] = [];
  for await (const one of directory.values()) {
    if (one instanceof FileSystemDirectoryHandle) picked.push(...(await readDirectory(one)));
    else if (one instanceof FileSystemFileHandle && VIDEO_NAME.test(one.name))
      picked.push({ file: await one.getFile(), handle: one });
  }
  return picked;
}

/**
 * Why a file is not uploaded, or undefined. Refuses only clear cases, because the server checks the
 * content.
 */
export function objection(file: File): string | undefined {
  if (file.size === 0) return `"${file.name}" is empty. Check the file and choose it again.`;
  if (file.size > MAX_UPLOAD_GB * 1e9)
    return `"${file.name}" is larger than ${MAX_UPLOAD_GB} GB. Split it, or make a smaller copy.`;
  if (OTHER_TYPE.test(file.type) && !VIDEO_NAME.test(file.name))
    return `"${file.name}" is not a video.`;
  return undefined;
}
