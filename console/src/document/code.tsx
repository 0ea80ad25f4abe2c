// The editor with its toolbar, and the read-only view of a value.

import { ChevronsDownUp, ChevronsUpDown, Search } from "lucide";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { Button, Tabs } from "../ui/index.js";
import type { Editor } from "./codemirror/index.js";
import { HexView } from "./hex.js";
import { type Content, formatted, textOf } from "./layout.js";
import { type Library, WithLibrary } from "./library.js";

interface CodeProps {
  readonly library: Library;
  /** Receives the editor when it is mounted. */
  readonly editor: { current: Editor | null };
  readonly initial: string;
  readonly label: string;
  /** True for text that need not be JSON. */
  readonly plain: boolean;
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
  plain,
  readOnly,
  onChange,
  tools,
  children,
}: CodeProps) {
  const host = useRef<HTMLDivElement>(null);
  const listener = useRef(onChange);
  listener.current = onChange;
  useLayoutEffect(() => {
    const options = { text: initial, onChange: () => listener.current?.() };
    editor.current = host.current && new library.Editor(host.current, options);
    return () => editor.current?.destroy();
  }, []);
  useLayoutEffect(() => editor.current?.setSyntax(plain, label), [plain, label]);
  useLayoutEffect(() => editor.current?.setReadOnly(readOnly), [readOnly]);
  return (
    <div class="card document-code">
      <div class="row document-bar">
        <div class="row">{tools}</div>
        <div class="row">
          <Button small variant="ghost" icon={Search} onClick={() => editor.current?.search()}>
            Find
          </Button>
          {!plain && (
            <>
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
            </>
          )}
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

export function ValueView({ content, label }: { content: Content; label: string }) {
  const text = useMemo(() => textOf(content), [content]);
  const plain = typeof content !== "string";
  return plain && text === undefined ? (
    <HexView data={content} />
  ) : (
    <WithLibrary>
      {(library) => <TextView library={library} text={text ?? ""} plain={plain} label={label} />}
    </WithLibrary>
  );
}

type TextViewProps = Pick<CodeProps, "library" | "label" | "plain"> & { readonly text: string };

function TextView({ library, text, plain, label }: TextViewProps) {
  const editor = useRef<Editor>(null);
  const [view, setView] = useState("formatted");
  const pretty = useMemo(() => !plain && formatted(text), [text, plain]);
  const shown = (view === "formatted" && pretty) || text;
  useLayoutEffect(() => editor.current?.replace(shown), [shown]);
  const tools = pretty ? (
    <Tabs label="Layout" tabs={VIEWS} current={view} onSelect={setView} />
  ) : (
    <small>{plain ? "Plain text" : "Shown as stored, because it is too large to format"}</small>
  );
  return (
    <Code
      library={library}
      editor={editor}
      initial={shown}
      label={label}
      plain={plain}
      readOnly
      tools={tools}
    />
  );
}
