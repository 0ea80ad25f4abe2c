// Shows one change of a key, as a diff or as a value.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { Tabs } from "../ui/index.js";
import { ValueView } from "./code.js";
import { Diff } from "./diff.js";
import type { Content } from "./layout.js";
import { WithLibrary } from "./library.js";

const VIEWS = [
  { id: "diff", label: "Difference" },
  { id: "value", label: "Value" },
];

interface ChangeProps {
  readonly title: string;
  readonly before: Content;
  readonly after: Content;
  readonly deleted: boolean;
  /** Explains why the previous value is unknown. */
  readonly gap: string | false;
  readonly note?: string;
  readonly actions?: ComponentChildren;
}

/** Returns a function that renders a change. The chosen view lasts while another change loads. */
export function useChangeView() {
  const [view, setView] = useState("diff");
  return ({ title, before, after, deleted, gap, note, actions }: ChangeProps) => (
    <div class="stack">
      <div class="row document-change">
        <h3 class="wrap">{title}</h3>
        {gap ? (
          <small>{gap}</small>
        ) : (
          <Tabs label="View of the change" tabs={VIEWS} current={view} onSelect={setView} />
        )}
        {actions}
      </div>
      {note && <small>{note}</small>}
      {gap && deleted ? null : gap || view === "value" ? (
        <ValueView content={deleted ? before : after} label={title} />
      ) : (
        <WithLibrary>
          {(library) => <Diff library={library} label={title} before={before} after={after} />}
        </WithLibrary>
      )}
    </div>
  );
}
