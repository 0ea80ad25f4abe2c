// Shows and edits the key prefixes of a role. Prefixes are never trimmed or split.

import { Plus, X } from "lucide";
import { useLayoutEffect, useRef } from "preact/hooks";

import { keyText } from "../notation.js";
import { listed, visible } from "../text.js";
import { Badge, Button, useKeyInput } from "../ui/index.js";
import { ADMIN, type PrefixForm, type RoleFields } from "./model.js";
import { VERBATIM } from "./parts.js";

const SHOWN_MAX = 6;

/** Quotes a prefix that contains white space, which is otherwise easy to miss. */
function displayed(prefix: string): string {
  const text = keyText(prefix);
  return /[\s"]/.test(text) ? `"${visible(text)}"` : visible(text);
}

/** Describes a role in one line: "read orders/, view metrics". */
export function summaryOf({ name, read, write, observe }: RoleFields): string {
  const grant = (verb: string, prefixes: string[]) =>
    prefixes.length > 0 &&
    `${verb} ${prefixes.includes("") ? "all keys" : listed(prefixes.map(displayed), 2)}`;
  const grants = [grant("read", read), grant("write", write), observe && "view status and metrics"];
  return name === ADMIN ? "all permissions" : grants.filter(Boolean).join(", ") || "no permissions";
}

export function Prefixes({ prefixes }: { prefixes: readonly string[] }) {
  if (prefixes.includes("")) {
    return <Badge tone="warn">All keys</Badge>;
  }
  return (
    <div class="access-prefixes">
      {prefixes.length === 0 && <span class="muted">None</span>}
      {prefixes.slice(0, SHOWN_MAX).map((prefix, index) => (
        <code key={index} title={displayed(prefix)}>
          {displayed(prefix)}
        </code>
      ))}
      {prefixes.length > SHOWN_MAX && <small>and {prefixes.length - SHOWN_MAX} more</small>}
    </div>
  );
}

/** Returns a warning for a prefix that probably does not match what its author expects. */
function caution(prefix: string): string {
  const text = keyText(prefix);
  if (text !== text.trim() || text !== visible(text)) {
    return `Spaces and invisible characters count: ${displayed(prefix)}`;
  }
  return prefix.includes("*") ? "* is not a wildcard. It matches only a literal *." : "";
}

function PrefixInput(props: { label: string; prefix: string; onChange(prefix: string): void }) {
  const input = useKeyInput(props.prefix, props.onChange);
  return (
    <input
      class="grow mono"
      aria-label={props.label}
      placeholder="Key prefix, such as orders/"
      {...VERBATIM}
      {...input}
    />
  );
}

interface EditorProps {
  readonly verb: "Read" | "Write";
  readonly form: PrefixForm;
  onChange(form: PrefixForm): void;
}

export function PrefixEditor({ verb, form: { all, rows }, onChange }: EditorProps) {
  const element = useRef<HTMLFieldSetElement>(null);
  const length = useRef(rows.length);
  // After a row is added or removed, keep the focus in this editor.
  useLayoutEffect(() => {
    if (length.current !== rows.length) {
      length.current = rows.length;
      [...(element.current?.querySelectorAll("input") ?? [])].at(-1)?.focus();
    }
  }, [rows.length]);
  const setRows = (rows: readonly string[]): void => onChange({ all, rows });
  return (
    <fieldset ref={element} class="field access-prefix-editor">
      <legend>{verb} access</legend>
      <label class="check">
        <input type="checkbox" checked={all} onChange={() => onChange({ all: !all, rows })} />
        {verb} all keys
      </label>
      {!all &&
        rows.map((row, index) => (
          <div key={index}>
            <div class="row">
              <PrefixInput
                label={`${verb} prefix ${index + 1}`}
                prefix={row}
                onChange={(prefix) => setRows(rows.map((old, at) => (at === index ? prefix : old)))}
              />
              <Button
                variant="ghost"
                icon={X}
                label={`Remove row ${index + 1}`}
                onClick={() => setRows(rows.filter((_, at) => at !== index))}
              />
            </div>
            <p class="small warn wrap" role="status">
              {caution(row)}
            </p>
          </div>
        ))}
      {!all && (
        <Button small icon={Plus} onClick={() => setRows([...rows, ""])}>
          Add {verb.toLowerCase()} prefix
        </Button>
      )}
    </fieldset>
  );
}
