// Loads editor.js on demand.

import type { ComponentChildren } from "preact";

import { useLoaded } from "../load.js";
import { Button, Loading, Notice } from "../ui/index.js";

export type Library = typeof import("./codemirror/index.js");

let library: Library | undefined;
let failures = 0;

/** Resolves to false if the download fails. */
async function load(): Promise<boolean> {
  try {
    // Browsers cache a failed import by its URL, so each retry needs a new fragment.
    const retryUrl = new URL(`editor.js#${failures}`, import.meta.url).href;
    library ??= await (failures === 0 ? import("./codemirror/index.js") : import(retryUrl));
    return true;
  } catch {
    failures++;
    return false;
  }
}

/** Renders its children once the library has loaded. */
export function WithLibrary({ children }: { children: (library: Library) => ComponentChildren }) {
  const { loading, again } = useLoaded(load);
  if (library) {
    return <>{children(library)}</>;
  }
  return loading ? (
    <Loading label="Loading the editor" />
  ) : (
    <Notice
      tone="bad"
      actions={
        <Button small onClick={again}>
          Retry
        </Button>
      }
    >
      <p>
        <strong>The editor could not be loaded.</strong> Check your connection to the node.
      </p>
    </Notice>
  );
}
