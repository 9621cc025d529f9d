// Unfinished uploads, kept in the browser's database, so that they resume when the web app is
// opened again.

import type { Edits, SubtitleFile } from "../../service/model/schema.ts";

export interface SavedUpload {
  id: string;
  user: string;
  /** The service's handle for this upload, once it has begun. */
  upload?: string;
  partBytes?: number;
  name: string;
  bytes: number;
  modified: number;
  type: string;
  recipe: string;
  edits: Edits;
  subtitles?: SubtitleFile[];
  startedUnixMs: number;
  isPaused: boolean;
  /** Lets the web app open the file again. Only some browsers have handles. */
  handle?: FileSystemFileHandle;
}

const STORE = "uploads";

let database: Promise<IDBDatabase> | undefined;

function openDatabase(): Promise<IDBDatabase> {
  database ??= new Promise((resolve, reject) => {
    const request = indexedDB.open("vp", 1);
    request.onupgradeneeded = () => request.result.createObjectStore(STORE, { keyPath: "id" });
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
  return database;
}

async function transact<T>(
  mode: IDBTransactionMode,
  work: (store: IDBObjectStore) => IDBRequest<T>,
): Promise<T | undefined> {
  try {
    const store = (await openDatabase()).transaction(STORE, mode).objectStore(STORE);
    return await new Promise((resolve, reject) => {
      const request = work(store);
      request.onsuccess = () => resolve(request.result);
      request.onerror = () => reject(request.error);
    });
  } catch (error) {
    // Private windows can refuse the database. Uploads then work, but do not survive a reload.
    console.warn("the browser's database is not available", error);
    return undefined;
  }
}

export const savedUploads = {
  list: async (): Promise<SavedUpload[]> =>
    (await transact<SavedUpload[]>("readonly", (store) => store.getAll())) ?? [],
  put: (upload: SavedUpload) => transact("readwrite", (store) => store.put(upload)),
  delete: (id: string) => transact("readwrite", (store) => store.delete(id)),
};
