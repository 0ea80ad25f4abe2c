import { useState } from "preact/hooks";

import { go, type Route } from "../route.js";
import { Button } from "./button.js";

/** Pages through a list whose page token is in the URL field `from`. */
export function Pager({ route, next }: { route: Route; next: string | undefined }) {
  const from = route.field("from");
  // Tokens only lead forward, so a page that was opened by its URL has no known predecessor.
  const [predecessors] = useState(() => new Map<string, string>());
  const previous = predecessors.get(from);
  const forward = (token: string): void => {
    predecessors.set(token, from);
    go(route.with({ from: token }));
  };
  if (!from && !next) {
    return null;
  }
  return (
    <nav class="row" aria-label="Pagination">
      <Button disabled={!from} onClick={() => go(route.with({ from: previous ?? "" }))}>
        {from && previous === undefined ? "First page" : "Previous"}
      </Button>
      <Button disabled={next === ""} onClick={() => next && forward(next)}>
        Next
      </Button>
    </nav>
  );
}
