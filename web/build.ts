// Builds the service and its page: node web/build.ts DIRECTORY. The result needs only Node.
//
//   DIRECTORY/service.mjs   the service, with its packages
//   DIRECTORY/client/       the page's files; each also as NAME.gz and NAME.br

import { mkdir, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { brotliCompressSync, gzipSync } from "node:zlib";
import { build } from "esbuild";

const target = process.argv[2];
if (!target) throw new Error("usage: node web/build.ts DIRECTORY");
const source = (name: string) => path.join(import.meta.dirname, name);

await build({
  entryPoints: [source("service/main.ts")],
  outfile: path.join(target, "service.mjs"),
  bundle: true,
  platform: "node",
  format: "esm",
  // Some packages are CommonJS, and load Node's own modules with `require`.
  banner: {
    js: 'const require = process.getBuiltinModule("module").createRequire(import.meta.url);',
  },
});

const page = await build({
  entryPoints: [source("client/main.tsx"), source("client/style.css")],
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
const files = new Map(page.outputFiles.map((file) => [path.basename(file.path), file.text]));
const named = (start: string) => [...files.keys()].find((name) => name.startsWith(start)) ?? "";
const html = await readFile(source("client/index.html"), "utf8");
files.set(
  "index.html",
  html.replace("main.js", named("main-")).replace("style.css", named("style-")),
);
files.set("icon.svg", await readFile(source("client/icon.svg"), "utf8"));

await mkdir(path.join(target, "client"));
for (const [name, text] of files) {
  const file = path.join(target, "client", name);
  await writeFile(file, text);
  await writeFile(`${file}.gz`, gzipSync(text));
  await writeFile(`${file}.br`, brotliCompressSync(text));
}
