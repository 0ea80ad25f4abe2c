// The search field. It opens the key, or lists the keys that begin with the text.

import { useEffect, useRef } from "preact/hooks";

import { kv } from "./api.js";
import { address, go } from "./route.js";

/** Returns the URL for a search: the document if it is the only match, or else the key list. */
async function found(text: string): Promise<string> {
  const keys: string[] = [];
  try {
    for await (const { key } of kv.range({ prefix: text, limit: 2, pageSize: 2, keysOnly: true })) {
      keys.push(key);
    }
  } catch {
    // The key list will show the error.
  }
  return keys.length === 1 && keys[0] === text
    ? address("document", { key: text })
    : address("keys", { prefix: text });
}

export function Find() {
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const onKey = (event: KeyboardEvent): void => {
      const typing =
        event.target instanceof Element && event.target.closest("input, textarea, dialog");
      if (event.key === "/" && !typing && !event.ctrlKey && !event.metaKey && !event.altKey) {
        event.preventDefault();
        field.current?.select();
      }
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
  return (
    <search>
      <form
        onSubmit={async (event) => {
          event.preventDefault();
          go(await found(field.current?.value ?? ""));
        }}
      >
        <input
          ref={field}
          type="search"
          aria-label="Find a document by key prefix"
          placeholder="Find a document   /"
        />
      </form>
    </search>
  );
}
