// The form that creates an index.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { queryService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useAction } from "../load.js";
import { Button, CliHint, Dialog, Failure, Field, toast } from "../ui/index.js";
import { AllKeysChoice, KeysChoice } from "../ui/keys-choice.js";
import { createCommand, type Draft, validate } from "./definition.js";

const EMPTY: Draft = {
  name: "",
  prefix: "",
  pattern: "",
  fields: "",
  segments: "",
  delimiter: "/",
};

interface CreateProps {
  /** Receives the server's warning about the definition, which is usually empty. */
  onWarning(warning: string): void;
  onClose(): void;
}

export function CreateDialog({ onWarning, onClose }: CreateProps) {
  const [byPattern, setByPattern] = useState(false);
  const [draft, setDraft] = useState(EMPTY);
  const [submitted, setSubmitted] = useState(false);
  const [all, setAll] = useState(false);
  const { definition, problems } = validate(draft, byPattern);
  const everything = !byPattern && draft.prefix === "";
  if (everything && !all) {
    problems.prefix = "Enter a prefix, or select all keys.";
  }
  const valid = Object.keys(problems).length === 0;

  const { run, busy, failure } = useAction(async () => {
    const { created, warning } = await queryService.createIndex(definition, {
      timeoutMs: TIMEOUT_MS,
    });
    onWarning(warning);
    toast(created ? `Created index ${definition.name}` : "This index already exists");
    onClose();
  });

  const choose = (pattern: boolean): void => {
    const text = byPattern ? draft.pattern : draft.prefix;
    setDraft({ ...draft, prefix: text, pattern: text });
    setByPattern(pattern);
  };

  const input = (name: keyof Draft, label: string, hint: ComponentChildren) => (
    <Field label={label} hint={hint} error={submitted && problems[name]}>
      <input
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
        value={draft[name]}
        onInput={({ currentTarget: { value } }) => setDraft((last) => ({ ...last, [name]: value }))}
      />
    </Field>
  );
  return (
    <Dialog
      title="New index"
      onClose={busy ? undefined : onClose}
      onSubmit={() => {
        setSubmitted(true);
        if (valid) {
          void run();
        }
      }}
      actions={
        <>
          <Button disabled={busy} onClick={() => onClose()}>
            Cancel
          </Button>
          <Button type="submit" variant="primary" busy={busy}>
            Create index
          </Button>
        </>
      }
    >
      {input("name", "Name", "Such as orders-by-status.")}
      <KeysChoice byPattern={byPattern} text={draft.prefix} onChange={choose}>
        {byPattern
          ? input(
              "pattern",
              "Key pattern",
              "Such as tenants/*/orders/, where * is any one segment. A query must stay within one match.",
            )
          : input("prefix", "Key prefix", "Such as orders/.")}
        {everything && <AllKeysChoice checked={all} onChange={setAll} />}
      </KeysChoice>
      {input(
        "fields",
        "Fields",
        <>
          Up to four, separated by commas: first those that you filter by, then those that you sort
          by. <code>-total</code> is descending, <code>nocase(email)</code> ignores case,{" "}
          <code>time(placed)</code> compares RFC 3339 times, and <code>each(tags)</code> indexes the
          elements of an array.
        </>,
      )}
      {!byPattern &&
        input(
          "segments",
          "Partition segments (optional)",
          "With 2, tenants/acme/ is one partition, and a query must stay within a partition.",
        )}
      {(byPattern || definition.segments > 0) &&
        input("delimiter", "Segment delimiter", "The character that ends a segment.")}
      <Failure error={failure} />
      {valid && <CliHint command={createCommand(definition)} />}
    </Dialog>
  );
}
