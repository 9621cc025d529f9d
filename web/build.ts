//
//   DIRECTORY/service.mjs   the service, with its packages
//   DIRECTORY/client/       the client's files; each also as NAME.gz and NAME.br

// Bundles the service and the client: node web/build.ts DIRECTORY. The result needs only Node.
//
//   DIRECTORY/service.mjs   the service, with its packages
//   DIRECTORY/client/       the browser's files, each also as NAME.gz and NAME.br

import { mkdir, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { brotliCompressSync, gzipSync } from "node:zlib";
import { build } from "esbuild";

const outputDirectory = process.argv[2];
if (!outputDirectory) throw new Error("usage: node web/build.ts DIRECTORY");
const resolveSource = (name: string) => path.join(import.meta.dirname, name);

await build({
  entryPoints: [resolveSource("service/main.ts")],
  outfile: path.join(outputDirectory, "service.mjs"),
  bundle: true,
  platform: "node",
  format: "esm",
  // Some packages are CommonJS, and load Node's own modules with `require`.
  banner: {
    js: 'const require = process.getBuiltinModule("module").createRequire(import.meta.url);',
  },
});

const clientBundle = await build({
  entryPoints: [resolveSource("client/main.tsx"), resolveSource("client/style.css")],
  outdir: "/",
  entryNames: "[name]-[hash]",
  // Modules that are loaded on demand, such as hls.js, get their own files.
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
  clientBundle.outputFiles.map((file) => [path.basename(file.path), file.text]),
);
const findHashedName = (prefix: string) =>
  [...files.keys()].find((name) => name.startsWith(prefix)) ?? "";
const html = await readFile(resolveSource("client/index.html"), "utf8");
files.set(
  "index.html",
  html.replace("main.js", findHashedName("main-")).replace("style.css", findHashedName("style-")),
);
files.set("icon.svg", await readFile(resolveSource("client/icon.svg"), "utf8"));

await mkdir(path.join(outputDirectory, "client"));
for (const [name, text] of files) {
  const file = path.join(outputDirectory, "client", name);
  await writeFile(file, text);
  await writeFile(`${file}.gz`, gzipSync(text));
  await writeFile(`${file}.br`, brotliCompressSync(text));
}
