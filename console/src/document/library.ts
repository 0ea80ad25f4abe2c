// Loads editor.js on demand.

import { lazyBundle } from "../ui/bundle.js";

export type Library = typeof import("./codemirror/index.js");

/** Renders its children once the library has loaded. */
export const WithLibrary = lazyBundle("editor", "editor.js", () => import("./codemirror/index.js"));
