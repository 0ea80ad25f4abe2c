// The dialog that creates or edits a user.

import { useState } from "preact/hooks";

import { ConfirmDialog, Field, Notice } from "../ui/index.js";
import { ADMIN, ANONYMOUS, BUILT_IN_ROLES, isLastAdmin, type UserFields } from "./model.js";
import { type AccessProps, Lockout, VERBATIM } from "./parts.js";
import { summaryOf } from "./prefixes.js";
import { BLANK_USER, saveUser } from "./save.js";

const LIMIT_MAX = 2 ** 32 - 1;

export function UserForm({
  user,
  access,
  session,
  onChange,
  onClose,
}: AccessProps & { user?: UserFields }) {
  const base = user ?? BLANK_USER;
  const [typedName, setName] = useState("");
  const [roles, setRoles] = useState(base.roles);
  const [rate, setRate] = useState(`${base.rate || ""}`);
  const [inFlight, setInFlight] = useState(`${base.inFlight || ""}`);
  const [certificates, setCertificates] = useState(base.certificates);
  const [newCertificates, setNewCertificates] = useState(false);

  const name = user?.name ?? typedName.trim();
  const taken = !user && access.users.some((other) => other.name === name);
  const demoted = base.roles.includes(ADMIN) && !roles.includes(ADMIN);
  const losesCertificate =
    session.credential.startsWith("certificate ") &&
    (newCertificates || base.certificates.some((old) => !certificates.includes(old)));
  const last = demoted && isLastAdmin(name, access.users);
  const self = name === session.user && (demoted || losesCertificate);

  const save = async (): Promise<void> => {
    const edited = {
      name,
      roles,
      certificates: certificates.filter((line) => line.trim() !== ""),
      rate: Number(rate),
      inFlight: Number(inFlight),
    };
    const response = await saveUser(user, edited, { newCertificates });
    onChange(`${user ? "Saved" : "Created"} ${name}`, response);
  };
  const toggle = (role: string): void =>
    setRoles(roles.includes(role) ? roles.filter((other) => other !== role) : [...roles, role]);

  return (
    <ConfirmDialog
      title={user ? `Edit ${name}` : "New user"}
      confirm={user ? "Save" : "Create"}
      disabled={name === "" || taken || last || !isLimit(rate) || !isLimit(inFlight)}
      danger={self}
      typed={self && !last ? name : undefined}
      action={save}
      onClose={onClose}
    >
      {!user && (
        <Field label="Name" error={taken && "A user with this name already exists."}>
          <input
            {...VERBATIM}
            value={typedName}
            onInput={(event) => setName(event.currentTarget.value)}
          />
        </Field>
      )}
      <fieldset>
        <legend>Roles</legend>
        <div class="access-roles">
          {[...BUILT_IN_ROLES, ...access.roles].map((role) => (
            <label key={role.name} class="check">
              <input
                type="checkbox"
                checked={roles.includes(role.name)}
                onChange={() => toggle(role.name)}
              />
              <span class="wrap">{role.name}</span>{" "}
              <small class="grow truncate num" title={summaryOf(role)}>
                {summaryOf(role)}
              </small>
            </label>
          ))}
        </div>
      </fieldset>
      {name === ANONYMOUS && (
        <Notice tone="warn">Every client without credentials gets these roles.</Notice>
      )}
      <div class="access-limits">
        <Limit label="Requests per second" text={rate} onInput={setRate} />
        <Limit label="Concurrent requests" text={inFlight} onInput={setInFlight} />
      </div>
      <details class="access-certificates">
        <summary>Client certificates</summary>
        <Field
          label="Certificate names"
          hint="For certificates from your own CA. One name per line."
        >
          <textarea
            {...VERBATIM}
            placeholder="URI:spiffe://example.org/billing"
            value={certificates.join("\n")}
            onInput={(event) => setCertificates(event.currentTarget.value.split("\n"))}
          />
        </Field>
        {user && (
          <label class="check">
            <input
              type="checkbox"
              checked={newCertificates}
              onChange={() => setNewCertificates(!newCertificates)}
            />
            Permanently revoke all certificates issued so far
          </label>
        )}
      </details>
      <Lockout last={last} self={self} />
    </ConfirmDialog>
  );
}

function isLimit(text: string): boolean {
  return /^([1-9]\d*)?$/.test(text.trim()) && Number(text) <= LIMIT_MAX;
}

function Limit({
  label,
  text,
  onInput,
}: {
  label: string;
  text: string;
  onInput(text: string): void;
}) {
  return (
    <Field
      label={label}
      hint="On each node"
      error={!isLimit(text) && `Enter 1 to ${LIMIT_MAX}, or nothing for no limit.`}
    >
      <input
        inputMode="numeric"
        placeholder="No limit"
        value={text}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </Field>
  );
}
