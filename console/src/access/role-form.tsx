// The dialog that creates or edits a role.

import { useState } from "preact/hooks";

import { ConfirmDialog, Field, Notice } from "../ui/index.js";
import { BUILT_IN_ROLES, prefixesOf, prefixForm, type RoleFields } from "./model.js";
import { type AccessProps, VERBATIM } from "./parts.js";
import { PrefixEditor, summaryOf } from "./prefixes.js";
import { BLANK_ROLE, saveRole } from "./save.js";

export function RoleForm({ role, access, onChange, onClose }: AccessProps & { role?: RoleFields }) {
  const base = role ?? BLANK_ROLE;
  const [typedName, setName] = useState(base.name);
  const [read, setRead] = useState(prefixForm(base.read));
  const [write, setWrite] = useState(prefixForm(base.write));
  const [observe, setObserve] = useState(base.observe);
  const name = typedName.trim();
  const edited = { name, read: prefixesOf(read), write: prefixesOf(write), observe };
  const taken = !role && [...BUILT_IN_ROLES, ...access.roles].some((other) => other.name === name);
  return (
    <ConfirmDialog
      title={role ? `Edit role ${name}` : "New role"}
      confirm={role ? "Save" : "Create"}
      disabled={name === "" || taken}
      action={async () =>
        onChange(`${role ? "Saved" : "Created"} role ${name}`, await saveRole(role, edited))
      }
      onClose={onClose}
    >
      {!role && (
        <Field
          label="Name"
          hint="Letters, digits and . _ @ -"
          error={taken && "A role with this name already exists."}
        >
          <input
            {...VERBATIM}
            value={typedName}
            onInput={(event) => setName(event.currentTarget.value)}
          />
        </Field>
      )}
      <PrefixEditor verb="Read" form={read} onChange={setRead} />
      <PrefixEditor verb="Write" form={write} onChange={setWrite} />
      <label class="check">
        <input type="checkbox" checked={observe} onChange={() => setObserve(!observe)} />
        View cluster status and metrics
      </label>
      <Notice tone={read.all || write.all ? "warn" : "neutral"}>Grants: {summaryOf(edited)}</Notice>
    </ConfirmDialog>
  );
}
