// The page's files, as web/build.ts wrote them.

import { readdir, readFile } from "node:fs/promises";
import path from "node:path";

export interface Asset {
  type: string;
  body: Uint8Array<ArrayBuffer>;
  gzip: Uint8Array<ArrayBuffer>;
  brotli: Uint8Array<ArrayBuffer>;
}

export interface Assets {
  html: Asset;
  /** Path below /assets/ → file. The name contains a hash of the content. */
  files: Map<string, Asset>;
}

const TYPES: Record<string, string> = {
  ".html": "text/html; charset=utf-8",
  ".js": "text/javascript; charset=utf-8",
  ".css": "text/css; charset=utf-8",
  ".svg": "image/svg+xml",
};

export async function readAssets(directory: string): Promise<Assets> {
  const read = async (name: string) => new Uint8Array(await readFile(path.join(directory, name)));
  const asset = async (name: string): Promise<Asset> => ({
    type: TYPES[path.extname(name)] ?? "application/octet-stream",
    body: await read(name),
    gzip: await read(`${name}.gz`),
    brotli: await read(`${name}.br`),
  });
  const files = new Map<string, Asset>();
  for (const name of await readdir(directory)) {
    if (!/\.(gz|br|html)$/.test(name)) files.set(name, await asset(name));
  }
  return { html: await asset("index.html"), files };
}
