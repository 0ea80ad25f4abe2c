// Builds dist/ from src/: node build.mjs [FOLDER]. The same sources always give the same bytes.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { copyFile, mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";

import { build } from "esbuild";

const ROOT = import.meta.dirname;
const OUT = process.argv[2] ?? join(ROOT, "dist");

/** The client's sources find libraries here too, so that no library gets in twice. */
const oneOfEach = {
  name: "one-of-each",
  setup({ onResolve, resolve }) {
    onResolve({ filter: /^[@a-z]/ }, ({ path, kind, pluginData }) =>
      pluginData === oneOfEach
        ? undefined
        : resolve(path, { kind, resolveDir: ROOT, pluginData: oneOfEach }),
    );
  },
};

/** Leaves the editor out of the pages, which load it on demand. */
const lazyEditor = {
  name: "lazy-editor",
  setup({ onResolve }) {
    onResolve({ filter: /\/codemirror\/index\.js$/ }, ({ kind }) =>
      kind === "dynamic-import"
        ? { path: "./editor.js", external: true }
        : { errors: [{ text: "load the editor with import(), or import only its types" }] },
    );
  },
};

/** Embeds protobuf descriptors as bytes, because their names compress poorly in base64. */
const plainDescriptors = {
  name: "plain-descriptors",
  setup({ onLoad }) {
    onLoad({ filter: /_pb\.ts$/ }, async ({ path }) => ({
      loader: "ts",
      contents: (await readFile(path, "utf8")).replace(
        /(?<=fileDesc\()"([^"]+)"/,
        (_, base64) => `/*@__PURE__*/ btoa(${JSON.stringify(atob(base64))})`,
      ),
    }));
  },
};

/** Returns the licences of the packages that the bundled files belong to. */
async function licences(files) {
  const inPackage = /node_modules\/((?:@[^/]+\/)?[^/]+)\//;
  const names = [...new Set(files.map((file) => inPackage.exec(file)?.[1]).filter(Boolean))].sort();
  // The client's dependencies ship no licence files, so the client keeps their texts.
  const ofClient = await readFile(
    join(ROOT, "../clients/typescript/THIRD-PARTY-LICENSES.txt"),
    "utf8",
  );
  const sections = [
    `The console contains code of ${names.join(", ")}.`,
    ofClient.slice(ofClient.indexOf("\n")), // The first line names the client's own bundle.
  ];
  for (const name of names) {
    const folder = join(ROOT, "node_modules", name);
    const texts = (await readdir(folder))
      .filter((file) => /^(licen[cs]e|notice)/i.test(file))
      .sort();
    if (texts.length === 0 && !ofClient.includes(name)) {
      throw new Error(`${name} is bundled, but has no licence file`);
    }
    for (const file of texts) {
      sections.push(`--- ${name} ---`, await readFile(join(folder, file), "utf8"));
    }
  }
  return `${sections.map((section) => section.trim()).join("\n\n")}\n`;
}

const OPTIONS = {
  absWorkingDir: ROOT,
  outdir: OUT,
  write: false,
  bundle: true,
  format: "esm",
  target: "es2025",
  minify: true,
  lineLimit: 2_000, // Each line break adds about three compressed bytes to the first load.
  legalComments: "none",
  charset: "utf8",
  metafile: true,
  logLevel: "warning",
  external: ["icon.svg"],
  plugins: [lazyEditor, oneOfEach, plainDescriptors],
};

const builds = await Promise.all([
  build({ ...OPTIONS, entryPoints: { editor: "./src/document/codemirror/index.ts" } }),
  build({
    ...OPTIONS,
    entryPoints: { main: "./src/main.tsx", pages: "./src/shell/lazy-pages.ts" },
    splitting: true,
    chunkNames: "app",
  }),
]);
const inputs = builds.flatMap(({ metafile }) => Object.keys(metafile.inputs));
const outputs = builds.flatMap(({ outputFiles }) => outputFiles);
const built = Object.fromEntries(outputs.map(({ path, text }) => [basename(path), text]));
assert.equal(built["main.js"].trim(), 'import"./app.js";', "app.js must be the whole first load");

// pages.js imports minified names from app.js. A tab that stays open during an upgrade would bind
// them to the wrong functions, so pages.js also imports a name that only this build exports.
const buildId = `build_${createHash("sha256").update(built["app.js"]).digest("hex").slice(0, 16)}`;
const files = {
  "app.js": `${built["app.js"]}export const ${buildId}=0;\n`,
  "pages.js": `import{${buildId}}from"./app.js";${built["pages.js"]}`,
  "editor.js": built["editor.js"],
  "style.css": built["main.css"],
  "licences.txt": await licences(inputs),
};

await mkdir(OUT, { recursive: true });
for (const [file, text] of Object.entries(files)) {
  await writeFile(join(OUT, file), text);
}
for (const file of ["index.html", "icon.svg"]) {
  await copyFile(join(ROOT, "src", file), join(OUT, file));
}
