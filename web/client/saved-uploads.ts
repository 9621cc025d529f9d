// Unfinished uploads, kept in the browser's database, so that they resume when the page is opened
// again.

import type { Edits } from "../service/schema.ts";

export interface SavedUpload {
  id: string;
  user: string;
  /** The service's id of this upload. Absent until the service has created it. */
  upload?: string;
  partBytes?: number;
  name: string;
  bytes: number;
  modified: number;
  type: string;
  recipe: string;
  edits: Edits;
  startedUnixMs: number;
  isPaused: boolean;
  /** Lets the page open the file again. Only some browsers have handles. */
  handle?: FileSystemFileHandle;
}

const STORE = "uploads";

let database: Promise<IDBDatabase> | undefined;

function open(): Promise<IDBDatabase> {
  database ??= new Promise((done, fail) => {
    const request = indexedDB.open("vp", 1);
    request.onupgradeneeded = () => request.result.createObjectStore(STORE, { keyPath: "id" });
    request.onsuccess = () => done(request.result);
    request.onerror = () => fail(request.error);
  });
  return database;
}

async function run<T>(
  mode: IDBTransactionMode,
  work: (store: IDBObjectStore) => IDBRequest<T>,
): Promise<T | undefined> {
  try {
    const store = (await open()).transaction(STORE, mode).objectStore(STORE);
    return await new Promise((done, fail) => {
      const request = work(store);
      request.onsuccess = () => done(request.result);
      request.onerror = () => fail(request.error);
    });
  } catch (error) {
    // Private windows can refuse the database. Uploads then work, but do not survive a reload.
    console.warn("the browser's database is not available", error);
    return undefined;
  }
}

export const saved = {
  all: async (): Promise<SavedUpload[]> =>
    (await run<SavedUpload[]>("readonly", (store) => store.getAll())) ?? [],
  put: (upload: SavedUpload) => run("readwrite", (store) => store.put(upload)),
  delete: (id: string) => run("readwrite", (store) => store.delete(id)),
};
