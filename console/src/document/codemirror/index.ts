// The entry point of editor.js, which the console loads on demand. It must not import Preact.

export { type DiffRow, diffLines, merge } from "./diff.js";
export { Editor } from "./editor.js";
