// Loads a script on demand.

import type { ComponentChildren } from "preact";

import { useLoaded } from "../load.js";
import { Button } from "./button.js";
import { Loading, Notice } from "./states.js";

interface BundleProps<T> {
  /** Shown above the progress or the error, until the script has loaded. */
  readonly header?: ComponentChildren;
  readonly children: (bundle: T) => ComponentChildren;
}

/** Returns a component that renders its children once `file`, which `load` imports, has loaded. */
export function lazyBundle<T>(noun: string, file: string, load: () => Promise<T>) {
  let bundle: T | undefined;
  let failures = 0;

  /** Resolves to the error if the import fails. */
  const attempt = async (): Promise<unknown> => {
    try {
      // Browsers cache a failed import by its URL, so each retry needs a new fragment.
      const retryUrl = new URL(`${file}#${failures}`, import.meta.url).href;
      const loaded = bundle ?? (await (failures === 0 ? load() : import(retryUrl)));
      bundle ??= loaded;
      return undefined;
    } catch (thrown) {
      failures++;
      return thrown;
    }
  };

  return function WithBundle({ header, children }: BundleProps<T>) {
    const { value: error, loading, again } = useLoaded(attempt);
    if (bundle) {
      return <>{children(bundle)}</>;
    }

    // A script from another build fails to link; see build.mjs.
    const outdated = error instanceof SyntaxError;
    const action = (
      <Button small onClick={outdated ? () => location.reload() : again}>
        {outdated ? "Reload" : "Retry"}
      </Button>
    );
    return (
      <>
        {header}
        {loading ? (
          <Loading label={`Loading the ${noun}`} />
        ) : (
          <Notice tone="bad" actions={action}>
            <p>
              <strong>The {noun} could not be loaded.</strong>{" "}
              {outdated
                ? "The node now runs another release, so reload the console."
                : "Check your connection to the node."}
            </p>
          </Notice>
        )}
      </>
    );
  };
}
