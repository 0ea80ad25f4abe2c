// The list of users, and the dialogs that disable, enable and delete a user.

import { Ban, Check, KeyRound, Pencil, Trash2 } from "lucide";

import type { User } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { address } from "../route.js";
import { count, several } from "../text.js";
import { Badge, Button, ConfirmDialog, Menu } from "../ui/index.js";
import { ANONYMOUS, isLastAdmin } from "./model.js";
import { type AccessProps, ChangeCell, EntryList, Lockout } from "./parts.js";
import { CALL, saveUser } from "./save.js";
import { TokenForm } from "./token-form.js";
import { UserForm } from "./user-form.js";

type UserProps = AccessProps & { user: User };

export function Users({ search, ...shared }: AccessProps & { search: string }) {
  return (
    <EntryList
      label="Users"
      heads={["User", "Status", "Roles", "Tokens", "Limits per node", "Changed"]}
      entries={shared.access.users}
      search={search}
      texts={({ name, roles }) => [name, ...roles]}
      row={(user) => <UserRow key={user.name} {...shared} user={user} />}
    />
  );
}

function UserRow({ user, access, session, open }: UserProps) {
  const { name, roles, disabled, rate, inFlight } = user;
  const tokens = access.tokens.filter((token) => token.user === name).length;
  const limits = [rate && `${count(rate)} requests/s`, inFlight && `${count(inFlight)} concurrent`];
  return (
    <tr>
      <th scope="row" class="wrap">
        <strong>{name}</strong> {name === session.user && <Badge tone="info">you</Badge>}
      </th>
      <td>
        <Badge dot tone={disabled ? "bad" : "good"}>
          {disabled ? "disabled" : "enabled"}
        </Badge>
      </td>
      <td class="wrap">{roles.join(", ") || <span class="muted">None</span>}</td>
      <td>
        {tokens > 0 ? (
          <a href={address("access", { tab: "tokens", search: name })}>
            {several(tokens, "token")}
          </a>
        ) : (
          <span class="muted">None</span>
        )}
      </td>
      <td class="wrap">{limits.filter(Boolean).join(", ") || <span class="muted">None</span>}</td>
      <ChangeCell change={user.changed} />
      <td class="num">
        <Button
          small
          variant="ghost"
          icon={Pencil}
          label={`Edit ${name}`}
          onClick={() => open((props) => <UserForm {...props} user={user} />)}
        />
        <Menu
          small
          variant="ghost"
          label={`Actions for ${name}`}
          items={[
            name !== ANONYMOUS && {
              label: "New token",
              icon: KeyRound,
              onSelect: () => open((props) => <TokenForm {...props} owner={name} />),
            },
            {
              label: disabled ? "Enable" : "Disable",
              icon: disabled ? Check : Ban,
              onSelect: () => open((props) => <ToggleUser {...props} user={user} />),
            },
            {
              label: "Delete",
              icon: Trash2,
              danger: true,
              onSelect: () => open((props) => <DeleteUser {...props} user={user} />),
            },
          ]}
        />
      </td>
    </tr>
  );
}

function ToggleUser({ user, access, session, onChange, onClose }: UserProps) {
  const disabled = !user.disabled;
  const verb = disabled ? "Disable" : "Enable";
  const last = disabled && isLastAdmin(user.name, access.users);
  const self = disabled && user.name === session.user;
  return (
    <ConfirmDialog
      title={`${verb} ${user.name}?`}
      confirm={verb}
      danger={disabled}
      disabled={last}
      typed={self && !last ? user.name : undefined}
      action={async () =>
        onChange(`${verb}d ${user.name}`, await saveUser(user, user, { disabled }))
      }
      onClose={onClose}
    >
      <p>
        {disabled
          ? "The user's credentials are rejected, and open sessions and watches end. Roles and tokens are kept, so you can enable the user again."
          : "The user's existing tokens and certificates are accepted again."}
      </p>
      <Lockout last={last} self={self} />
    </ConfirmDialog>
  );
}

function DeleteUser({ user: { name, disabled }, access, session, onChange, onClose }: UserProps) {
  const tokens = access.tokens.filter((token) => token.user === name).length;
  const last = isLastAdmin(name, access.users);
  const self = name === session.user;
  return (
    <ConfirmDialog
      title={`Delete ${name}?`}
      confirm="Delete"
      danger
      disabled={last}
      typed={self && !last ? name : undefined}
      action={async () => onChange(`Deleted ${name}`, await admin.deleteUser({ name }, CALL))}
      onClose={onClose}
    >
      <p>
        This permanently revokes the user's {tokens > 0 && `${several(tokens, "token")} and `}
        certificates. No documents are deleted.
      </p>
      {disabled && (
        <p>If an identity provider issues JWTs for this name, they are accepted again.</p>
      )}
      <Lockout last={last} self={self} />
    </ConfirmDialog>
  );
}
