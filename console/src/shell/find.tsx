// The search field. It opens the key, or lists the keys that begin with the text.

import { Search } from "lucide";
import { useLayoutEffect, useRef } from "preact/hooks";
import { kv } from "../api.js";
import { nativeKey } from "../notation.js";
import { address, go } from "../route.js";
import type { Session } from "../session.js";
import { Icon } from "../ui/index.js";

const TIMEOUT_MS = 5_000;

/** Returns the URL for a search: the document if it is the only match, or else the key list. */
async function destination(text: string): Promise<string> {
  const keys: string[] = [];
  try {
    for await (const { key } of kv.range({
      prefix: text,
      limit: 2,
      pageSize: 2,
      keysOnly: true,
      timeoutMs: TIMEOUT_MS,
    })) {
      keys.push(key);
    }
  } catch {
    // The key list will show the error.
  }
  return keys.length === 1 && keys[0] === text
    ? address("document", { key: text })
    : address("keys", { prefix: text });
}

export function Find({ session }: { session: Session }) {
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => {
    const onKey = (event: KeyboardEvent): void => {
      // `event.target` does not reveal an editor inside a shadow root.
      const [target] = event.composedPath();
      const typing =
        target instanceof Element &&
        target.closest("input, textarea, select, dialog, [contenteditable]");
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
        class="find"
        onSubmit={async (event) => {
          event.preventDefault();
          const form = event.currentTarget;
          const [text, from] = [field.current?.value ?? "", location.hash];
          const prefix = nativeKey(text);
          const to = session.canRead(prefix)
            ? await destination(prefix)
            : address("keys", { prefix });
          // The user may have moved on while the node was responding.
          if (location.hash === from && field.current?.value === text) {
            form.reset();
            field.current.blur();
            go(to);
          }
        }}
      >
        <Icon icon={Search} size={14} />
        <input
          autocapitalize="off"
          autocomplete="off"
          spellcheck={false}
          aria-keyshortcuts="/"
          ref={field}
          type="search"
          aria-label="Find a document by key prefix"
          placeholder="Find keys that start with…"
        />
        <kbd>/</kbd>
      </form>
    </search>
  );
}
