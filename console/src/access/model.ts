// Turns the forms of the Access page into requests. Contains no UI code.

import type { Role, User } from "../../gen/kvstore/admin/v1/admin_pb.js";
import type { Session } from "../session.js";

export const ADMIN = "admin";
/** The user as whom clients without credentials act. */
export const ANONYMOUS = "anonymous";

export type RoleFields = Pick<Role, "name" | "read" | "write" | "observe">;
export type UserFields = Pick<User, "name" | "roles" | "certificates" | "rate" | "inFlight">;

/** GetAccess omits these roles. */
export const BUILT_IN_ROLES: readonly RoleFields[] = [
  { name: ADMIN, read: [""], write: [""], observe: true },
  { name: "observer", read: [], write: [], observe: true },
  { name: "reader", read: [""], write: [], observe: false },
];

/** A list of prefixes in a form. Only `all` can produce the empty prefix, which matches all keys. */
export interface PrefixForm {
  readonly all: boolean;
  readonly rows: readonly string[];
}

export function prefixForm(prefixes: readonly string[]): PrefixForm {
  const rows = prefixes.filter((prefix) => prefix !== "");
  return { all: prefixes.includes(""), rows: rows.length > 0 ? rows : [""] };
}

export function prefixesOf({ all, rows }: PrefixForm): string[] {
  return [...(all ? [""] : []), ...new Set(rows.filter((row) => row !== ""))];
}

/** Three-way merge of sets: applies the difference between `base` and `edited` to `current`. */
function merged(base: string[], edited: string[], current: string[]): string[] {
  const kept = current.filter((item) => edited.includes(item) || !base.includes(item));
  return [...new Set([...kept, ...edited.filter((item) => !base.includes(item))])];
}

/** Returns `current` with the form's edits, because SetRole replaces the entire role. */
export function roleUpdate(base: RoleFields, edited: RoleFields, current: RoleFields): RoleFields {
  return {
    name: edited.name,
    read: merged(base.read, edited.read, current.read),
    write: merged(base.write, edited.write, current.write),
    observe: edited.observe === base.observe ? current.observe : edited.observe,
  };
}

/** Returns a SetUser request that contains only the fields that the form changed. */
export function userUpdate(base: UserFields, edited: UserFields, current: UserFields) {
  const changed = (field: "roles" | "certificates") =>
    base[field].some((item) => !edited[field].includes(item)) ||
    edited[field].some((item) => !base[field].includes(item));
  const list = (field: "roles" | "certificates") => ({
    names: merged(base[field], edited[field], current[field]),
  });
  return {
    name: edited.name,
    ...(changed("roles") && { roles: list("roles") }),
    ...(changed("certificates") && { certificates: list("certificates") }),
    ...(edited.rate !== base.rate && { rate: edited.rate }),
    ...(edited.inFlight !== base.inFlight && { inFlight: edited.inFlight }),
  };
}

/** True if `name` is the only enabled administrator, which the cluster protects. */
export function isLastAdmin(name: string, users: readonly User[]): boolean {
  const admins = users.filter(
    (user) => user.name !== ANONYMOUS && !user.disabled && user.roles.includes(ADMIN),
  );
  return admins.length === 1 && admins[0]?.name === name;
}

export function isOwnToken(id: string, session: Session): boolean {
  return session.credential === `token ${id}`;
}
