// The value that is being edited: its syntax, its size and the form in which it will be stored.

import { CircleAlert, CircleCheck, ListIndentIncrease, Shrink } from "lucide";
import { useEffect, useRef, useState } from "preact/hooks";
import { compacted, type JsonError, syntaxError } from "../json.js";
import { etcdMode } from "../notation.js";
import { bytes } from "../text.js";
import { Button, Icon, Notice, toast } from "../ui/index.js";
import { Code } from "./code.js";
import type { Editor } from "./codemirror/index.js";
import { HexView } from "./hex.js";
import {
  type Content,
  etcdContent,
  formatted,
  isSame,
  layoutOf,
  sizeOf,
  textOf,
} from "./layout.js";
import type { Library } from "./library.js";

const CHECK_DELAY_MS = 250;
/** Only administrators can read the actual limit, so exceeding the default is only a warning. */
const defaultLimitMib = (): number => (etcdMode ? 1.5 : 1);

export type Draft = ReturnType<typeof useDraft>;

export function useDraft(initial: Content) {
  const editor = useRef<Editor>(null);
  const [layout] = useState(() => layoutOf(initial));
  const [binary] = useState(() => textOf(initial) === undefined);
  const [plain, setPlain] = useState(typeof initial !== "string" || (!!etcdMode && initial === ""));
  const [oneLine, setOneLine] = useState(layout.expanded);
  const [revision, setRevision] = useState(0);
  const [checked, setChecked] = useState(() => ({
    revision,
    content: initial,
    size: sizeOf(initial),
    error: undefined as JsonError | undefined,
  }));
  /** An unchanged value keeps its identity, by which a repeated save is recognized. */
  const plainContent = (text: string): Content => {
    const data = new TextEncoder().encode(text);
    const content = etcdMode && !isSame(data, initial) ? etcdContent(data) : data;
    return [initial, checked.content].find((known) => isSame(known, content)) ?? content;
  };
  const check = (): typeof checked => {
    if (!editor.current) {
      return checked;
    }
    const { text } = editor.current;
    const error = plain ? undefined : syntaxError(text);
    const stored = error || (layout.expanded && (plain || !oneLine)) ? text : layout.restore(text);
    const content = plain ? plainContent(stored) : stored;
    const result = { revision, content, error, size: error ? checked.size : sizeOf(content) };
    editor.current.mark(error);
    setChecked(result);
    return result;
  };
  useEffect(() => {
    const timer = revision > 0 ? setTimeout(check, CHECK_DELAY_MS) : undefined;
    return () => clearTimeout(timer);
  }, [revision]);
  const onChange = (): void => setRevision((last) => last + 1);
  return {
    ...checked,
    editor,
    layout,
    binary,
    plain,
    oneLine,
    onChange,
    dirty: checked.revision !== revision || checked.content !== initial,
    /** Plain text is stored as it is shown, so the indentation for editing is removed first. */
    setPlain(value: boolean): void {
      if (value && layout.expanded) {
        editor.current?.replace(textOf(check().content) ?? editor.current.text);
      }
      setPlain(value);
      onChange();
    },
    setOneLine(value: boolean): void {
      setOneLine(value);
      onChange();
    },
    /** Returns the value to store, or moves the cursor to the error and returns `undefined`. */
    validate(): Content | undefined {
      const { content, error } = check();
      if (error) {
        editor.current?.focus(error.from);
      }
      return error ? undefined : content;
    },
  };
}

export function DraftEditor({
  library,
  draft,
  readOnly,
}: {
  library: Library;
  draft: Draft;
  readOnly: boolean;
}) {
  const { editor, layout, content, error, size, plain } = draft;
  if (draft.binary && typeof content !== "string") {
    return <HexView data={content} />;
  }
  const reformat = (change: (text: string) => string | undefined): void => {
    if (readOnly || !editor.current || draft.validate() === undefined) {
      return;
    }
    const text = change(editor.current.text);
    if (text === undefined) {
      toast("This document is too large to format", "warn");
    } else {
      editor.current.replace(text);
    }
  };
  const jsonTools = (
    <>
      <Button small icon={ListIndentIncrease} onClick={() => reformat(formatted)}>
        Format
      </Button>
      <Button small icon={Shrink} onClick={() => reformat(compacted)}>
        Compact
      </Button>
      {layout.expanded && (
        <label
          class="check"
          title="The stored document is on one line. It is indented only for editing."
        >
          <input
            type="checkbox"
            checked={draft.oneLine}
            onChange={({ currentTarget }) => draft.setOneLine(currentTarget.checked)}
          />
          Store on one line
        </label>
      )}
    </>
  );
  const tools = (
    <>
      <label class="check" title="Stores any text, such as YAML. Filters and indexes ignore it.">
        <input
          type="checkbox"
          checked={plain}
          disabled={readOnly}
          onChange={() => draft.setPlain(!plain)}
        />
        Plain text
      </label>
      {!plain && jsonTools}
    </>
  );
  return (
    <>
      <Code
        library={library}
        editor={editor}
        initial={layout.text}
        label={plain ? "Value, as text" : "Document, as JSON"}
        plain={plain}
        readOnly={readOnly}
        onChange={draft.onChange}
        tools={tools}
      >
        <div class="row document-bar document-status">
          <div role="status">
            {error ? (
              <button type="button" class="bad" onClick={() => editor.current?.focus(error.from)}>
                <Icon icon={CircleAlert} size={14} />
                Line {error.line}, column {error.column}: {error.message}
              </button>
            ) : (
              typeof content === "string" &&
              content && (
                <span class="good">
                  <Icon icon={CircleCheck} size={14} />
                  Valid JSON
                </span>
              )
            )}
          </div>
          {!error && <span class="muted">{bytes(size)}</span>}
        </div>
      </Code>
      <SizeWarning size={size} />
    </>
  );
}

export function SizeWarning({ size }: { size: number }) {
  const excess = size - defaultLimitMib() * 2 ** 20;
  return excess <= 0 ? null : (
    <Notice tone="warn">
      <p role="alert">
        <strong>
          This is {bytes(excess)} over the default size limit of {defaultLimitMib()} MiB.
        </strong>{" "}
        Compact or shorten it, unless <code>kvstore.limits.value-size</code> has been raised.
      </p>
    </Notice>
  );
}
