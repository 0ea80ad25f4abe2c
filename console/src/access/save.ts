// Saves users and roles. Each save merges the form's edits into the current entry, and writes the
// result on the condition that the entry has not changed since it was read.

import { Code, ConnectError } from "@connectrpc/connect";

import type { Change } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin, errorOf } from "../api.js";
import { ifUnchanged } from "../conditions.js";
import { type RoleFields, roleUpdate, type UserFields, userUpdate } from "./model.js";

/** A node waits up to three seconds for the other nodes to confirm a change. */
export const CALL = { timeoutMs: 15_000 };

const ATTEMPTS_MAX = 3;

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

/** Returns the options of a call that fails if `entry` has changed or, without one, if it exists. */
function conditional(entry: { changed?: Change | undefined } | undefined) {
  return { ...CALL, headers: ifUnchanged(entry && (entry.changed?.atMs ?? 0n)) };
}

/** Repeats a read-modify-write cycle whose precondition failed. */
async function withRetries<T>(save: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await save();
    } catch (thrown) {
      if (errorOf(thrown).reason !== "VERSION_MISMATCH" || attempt === ATTEMPTS_MAX) {
        throw thrown;
      }
    }
  }
}

/** Creates a role if there is no `base`, and otherwise applies the edits made to `base`. */
export function saveRole(base: RoleFields | undefined, edited: RoleFields) {
  return withRetries(async () => {
    const { roles } = await admin.getAccess({}, CALL);
    const current = lookUp(roles, edited.name, base !== undefined);
    const update = roleUpdate(base ?? BLANK_ROLE, edited, current ?? BLANK_ROLE);
    return admin.setRole(update, conditional(current));
  });
}

/** Like `saveRole`, for a user. */
export function saveUser(
  base: UserFields | undefined,
  edited: UserFields,
  flags: { disabled?: boolean; newCertificates?: boolean },
) {
  return withRetries(async () => {
    const { users } = await admin.getAccess({}, CALL);
    const current = lookUp(users, edited.name, base !== undefined);
    const update = userUpdate(base ?? BLANK_USER, edited, current ?? BLANK_USER);
    return admin.setUser({ ...update, ...flags }, conditional(current));
  });
}
