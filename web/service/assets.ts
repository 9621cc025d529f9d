// The page's files. esbuild bundles them when the service starts, so there is no build step and
// nothing can be out of date.

import { readFile } from "node:fs/promises";
import path from "node:path";
import { brotliCompressSync, constants, gzipSync } from "node:zlib";
import { build } from "esbuild";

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

/** The best quality takes 20 times as long, at every start. */
const QUICK = { params: { [constants.BROTLI_PARAM_QUALITY]: 8 } };

export async function buildAssets(folder: string): Promise<Assets> {
  const built = await build({
    entryPoints: { main: path.join(folder, "main.tsx"), style: path.join(folder, "style.css") },
    outdir: "/",
    entryNames: "[name]-[hash]",
    // Separate files for modules that are loaded only when needed, such as hls.js.
    splitting: true,
    chunkNames: "[name]-[hash]",
    bundle: true,
    minify: true,
    write: false,
    format: "esm",
    target: "es2023",
    jsx: "automatic",
    jsxImportSource: "preact",
    legalComments: "none",
  });
  const files = new Map(
    built.outputFiles.map((file) => [path.basename(file.path), asset(file.path, file.contents)]),
  );
  files.set("icon.svg", asset("icon.svg", await readFile(path.join(folder, "icon.svg"))));
  const named = (start: string) => [...files.keys()].find((name) => name.startsWith(start)) ?? "";
  const html = (await readFile(path.join(folder, "index.html"), "utf8"))
    .replace("main.js", named("main-"))
    .replace("style.css", named("style-"));
  return { html: asset("index.html", Buffer.from(html)), files };
}

function asset(name: string, content: Uint8Array): Asset {
  const copy = (bytes: Uint8Array) => new Uint8Array(bytes);
  const type = TYPES[path.extname(name)] ?? "application/octet-stream";
  return {
    type,
    body: copy(content),
    gzip: copy(gzipSync(content)),
    brotli: copy(brotliCompressSync(content, QUICK)),
  };
}
