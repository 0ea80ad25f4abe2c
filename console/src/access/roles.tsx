// The list of roles, and the dialog that deletes a role.

import { Pencil, Trash2 } from "lucide";

import type { Change, GetAccessResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { listed } from "../text.js";
import { Badge, Button, ConfirmDialog, Notice } from "../ui/index.js";
import { ADMIN, BUILT_IN_ROLES, type RoleFields } from "./model.js";
import { type AccessProps, ChangeCell, EntryList } from "./parts.js";
import { Prefixes } from "./prefixes.js";
import { RoleForm } from "./role-form.js";
import { CALL } from "./save.js";

type RoleProps = AccessProps & { role: RoleFields & { changed?: Change | undefined } };

function usersWith(role: string, { users }: GetAccessResponse): string[] {
  return users.filter(({ roles }) => roles.includes(role)).map(({ name }) => name);
}

export function Roles({ search, ...shared }: AccessProps & { search: string }) {
  return (
    <EntryList
      label="Roles"
      heads={["Role", "Read", "Write", "Cluster", "Users", "Changed"]}
      entries={[...BUILT_IN_ROLES, ...shared.access.roles]}
      search={search}
      texts={({ name, read, write }) => [name, ...read, ...write]}
      row={(role) => <RoleRow key={role.name} {...shared} role={role} />}
    />
  );
}

function RoleRow({ role, access, open }: RoleProps) {
  const { name } = role;
  const none = <span class="muted">None</span>;
  return (
    <tr>
      <th scope="row" class="wrap">
        <strong>{name}</strong>
      </th>
      <td>
        <Prefixes prefixes={role.read} />
      </td>
      <td>
        <Prefixes prefixes={role.write} />
      </td>
      <td>{name === ADMIN ? "Manage" : role.observe ? "View" : none}</td>
      <td class="wrap">{listed(usersWith(name, access), 3) || none}</td>
      <ChangeCell change={role.changed} />
      <td class="num">
        {BUILT_IN_ROLES.includes(role) ? (
          <Badge>built-in</Badge>
        ) : (
          <>
            <Button
              small
              variant="ghost"
              icon={Pencil}
              label={`Edit ${name}`}
              onClick={() => open((props) => <RoleForm {...props} role={role} />)}
            />
            <Button
              small
              variant="ghost"
              icon={Trash2}
              label={`Delete ${name}`}
              onClick={() => open((props) => <DeleteRole {...props} role={role} />)}
            />
          </>
        )}
      </td>
    </tr>
  );
}

function DeleteRole({ role: { name }, access, onChange, onClose }: RoleProps) {
  const users = usersWith(name, access);
  return (
    <ConfirmDialog
      title={`Delete role ${name}?`}
      confirm="Delete"
      danger
      disabled={users.length > 0}
      action={async () => onChange(`Deleted role ${name}`, await admin.deleteRole({ name }, CALL))}
      onClose={onClose}
    >
      {users.length > 0 ? (
        <Notice tone="warn">This role is in use. Remove it from {listed(users)} first.</Notice>
      ) : (
        <p>No user has this role. Clients whose JWT names the role lose its permissions.</p>
      )}
    </ConfirmDialog>
  );
}
