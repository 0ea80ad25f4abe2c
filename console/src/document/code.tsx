// The editor with its toolbar, and the read-only view of a JSON document.

import { ChevronsDownUp, ChevronsUpDown, Search } from "lucide";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { Button, Tabs } from "../ui/index.js";
import type { Editor } from "./codemirror/index.js";
import { formatted } from "./layout.js";
import type { Library } from "./library.js";

interface CodeProps {
  readonly library: Library;
  /** Receives the editor when it is mounted. */
  readonly editor: { current: Editor | null };
  readonly initial: string;
  readonly label: string;
  readonly readOnly: boolean;
  readonly onChange?: () => void;
  readonly tools: ComponentChildren;
  readonly children?: ComponentChildren;
}

export function Code({
  library,
  editor,
  initial,
  label,
  readOnly,
  onChange,
  tools,
  children,
}: CodeProps) {
  const host = useRef<HTMLDivElement>(null);
  const listener = useRef(onChange);
  listener.current = onChange;
  useLayoutEffect(() => {
    const options = { text: initial, label, onChange: () => listener.current?.() };
    editor.current = host.current && new library.Editor(host.current, options);
    return () => editor.current?.destroy();
  }, []);
  useLayoutEffect(() => editor.current?.setReadOnly(readOnly), [readOnly]);
  return (
    <div class="card document-code">
      <div class="row document-bar">
        <div class="row">{tools}</div>
        <div class="row">
          <Button small variant="ghost" icon={Search} onClick={() => editor.current?.search()}>
            Find
          </Button>
          <Button
            small
            variant="ghost"
            icon={ChevronsDownUp}
            onClick={() => editor.current?.fold()}
          >
            Fold all
          </Button>
          <Button
            small
            variant="ghost"
            icon={ChevronsUpDown}
            onClick={() => editor.current?.unfold()}
          >
            Unfold all
          </Button>
        </div>
      </div>
      <div ref={host} class="document-host" />
      {children}
    </div>
  );
}

const VIEWS = [
  { id: "formatted", label: "Formatted" },
  { id: "stored", label: "As stored" },
];

export function JsonView({ library, text }: { library: Library; text: string }) {
  const editor = useRef<Editor>(null);
  const [view, setView] = useState("formatted");
  const pretty = useMemo(() => formatted(text), [text]);
  const shown = (view === "formatted" && pretty) || text;
  useLayoutEffect(() => editor.current?.replace(shown), [shown]);
  const tools = pretty ? (
    <Tabs label="Layout" tabs={VIEWS} current={view} onSelect={setView} />
  ) : (
    <small>Shown as stored, because it is too large to format</small>
  );
  return (
    <Code
      library={library}
      editor={editor}
      initial={shown}
      label="Document"
      readOnly
      tools={tools}
    />
  );
}
