// The form that creates an index.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { queryService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useAction } from "../load.js";
import { Button, CliHint, Dialog, Failure, Field, toast } from "../ui/index.js";
import { createCommand, type Draft, validate } from "./definition.js";

const EMPTY: Draft = { name: "", prefix: "", fields: "", segments: "", delimiter: "/" };

export function CreateDialog({ onClose }: { onClose(): void }) {
  const [draft, setDraft] = useState(EMPTY);
  const [submitted, setSubmitted] = useState(false);
  const { definition, problems } = validate(draft);
  const valid = Object.keys(problems).length === 0;

  const { run, busy, failure } = useAction(async () => {
    const { created } = await queryService.createIndex(definition, { timeoutMs: TIMEOUT_MS });
    toast(created ? `Created index ${definition.name}` : "This index already exists");
    onClose();
  });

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
      {input("prefix", "Key prefix", "Such as orders/. Leave it empty to index all keys.")}
      {input(
        "fields",
        "Fields",
        <>
          Up to four, separated by commas: first those that you filter by, then those that you sort
          by. <code>-total</code> is descending, <code>nocase(email)</code> ignores case, and{" "}
          <code>each(tags)</code> indexes the elements of an array.
        </>,
      )}
      {input(
        "segments",
        "Partition segments (optional)",
        "With 2, tenants/acme/ is one partition, and a query must stay within a partition.",
      )}
      {definition.segments > 0 &&
        input("delimiter", "Segment delimiter", "The character that ends a segment.")}
      <Failure error={failure} />
      {valid && <CliHint command={createCommand(definition)} />}
    </Dialog>
  );
}
