// Builds dist/ from src/: node build.mjs [FOLDER]. The same sources always give the same bytes.

import { copyFile, mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { build } from "esbuild";

const ROOT = fileURLToPath(new URL(".", import.meta.url));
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

/** Leaves the editor out of app.js, which loads it on demand. */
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

const { metafile, outputFiles } = await build({
  absWorkingDir: ROOT,
  entryPoints: { app: "./src/main.tsx", editor: "./src/document/codemirror/index.ts" },
  outdir: OUT,
  write: false,
  bundle: true,
  format: "esm",
  target: "es2022",
  minify: true,
  lineLimit: 2_000, // Each line break adds about three compressed bytes to the first load.
  legalComments: "none",
  charset: "utf8",
  metafile: true,
  logLevel: "warning",
  external: ["icon.svg"],
  plugins: [lazyEditor, oneOfEach, plainDescriptors],
});
await mkdir(OUT, { recursive: true });
for (const { path, contents } of outputFiles) {
  await writeFile(path.replace(/app\.css$/, "style.css"), contents);
}
await writeFile(join(OUT, "licences.txt"), await licences(Object.keys(metafile.inputs)));
for (const file of ["index.html", "icon.svg"]) {
  await copyFile(join(ROOT, "src", file), join(OUT, file));
}
