// Opens the lease of a key, because the list is ordered by id and a lock is known by its key.

import { Search } from "lucide";
import { useState } from "preact/hooks";
import { kv } from "../api.js";
import { useAction } from "../load.js";
import { nativeKey, parseLease } from "../notation.js";
import { address, go } from "../route.js";
import type { Session } from "../session.js";
import { Button, Failure } from "../ui/index.js";

export function FindLease({ session }: { session: Session }) {
  const [text, setText] = useState("");
  const [miss, setMiss] = useState("");
  const { run, busy, failure } = useAction(async () => {
    const key = nativeKey(text);
    const readable = session.canRead(key);
    const entry = readable ? await kv.get(key) : undefined;
    const id = entry?.lease ?? parseLease(text.trim());
    if (id !== undefined) {
      go(address("leases", { id: String(id) }));
    } else if (readable) {
      setMiss(entry ? "That key has no lease." : "No key has exactly that name.");
    } else {
      setMiss("Your role cannot read that key.");
    }
  });
  return (
    <>
      <form
        class="row lease-find"
        onSubmit={(event) => {
          event.preventDefault();
          void run();
        }}
      >
        <input
          required
          aria-label="Lock key or lease id"
          placeholder="Lock key or lease id"
          autocapitalize="off"
          spellcheck={false}
          value={text}
          onInput={(event) => {
            setText(event.currentTarget.value);
            setMiss("");
          }}
        />
        <Button type="submit" icon={Search} busy={busy}>
          Find
        </Button>
        <span class="muted" role="status">
          {miss}
        </span>
      </form>
      <Failure error={failure} />
    </>
  );
}
