// Saves users and roles. SetUser and SetRole are unconditional upserts, so each save first reads the
// current entry. That detects changes made while the form was open, but is not atomic.

import { Code, ConnectError } from "@connectrpc/connect";

import { admin } from "../api.js";
import { type RoleFields, roleUpdate, type UserFields, userUpdate } from "./model.js";

/** A node waits up to three seconds for the other nodes to confirm a change. */
export const CALL = { timeoutMs: 15_000 };

export const BLANK_ROLE: RoleFields = { name: "", read: [], write: [], observe: false };
export const BLANK_USER: UserFields = {
  name: "",
  roles: [],
  certificates: [],
  rate: 0,
  inFlight: 0,
};

/** Returns the entry `name`. Throws unless its existence is as `expected`. */
function lookUp<T extends { name: string }>(entries: T[], name: string, expected: boolean) {
  const entry = entries.find((entry) => entry.name === name);
  if ((entry !== undefined) !== expected) {
    const problem = expected ? "no longer exists" : "already exists";
    throw new ConnectError(`${name} ${problem}. Nothing was changed.`, Code.FailedPrecondition);
  }
  return entry;
}

/** Creates a role if there is no `base`, and otherwise applies the edits made to `base`. */
export async function saveRole(base: RoleFields | undefined, edited: RoleFields) {
  const { roles } = await admin.getAccess({}, CALL);
  const current = lookUp(roles, edited.name, base !== undefined);
  return admin.setRole(roleUpdate(base ?? BLANK_ROLE, edited, current ?? BLANK_ROLE), CALL);
}

/** Like `saveRole`, for a user. */
export async function saveUser(
  base: UserFields | undefined,
  edited: UserFields,
  flags: { disabled?: boolean; newCertificates?: boolean },
) {
  const { users } = await admin.getAccess({}, CALL);
  const current = lookUp(users, edited.name, base !== undefined);
  const update = userUpdate(base ?? BLANK_USER, edited, current ?? BLANK_USER);
  return admin.setUser({ ...update, ...flags }, CALL);
}
