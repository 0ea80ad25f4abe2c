// What the tabs and dialogs of the Access page share.

import type { VNode } from "preact";

import type { Change, GetAccessResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import type { Session } from "../session.js";
import { count, timestamp } from "../text.js";
import { Card, Empty, type Head, Notice, Table } from "../ui/index.js";

const ROWS_MAX = 200;

/** Attributes for inputs whose text the browser must not alter. */
export const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: false } as const;

export interface AccessProps {
  readonly access: GetAccessResponse;
  readonly session: Session;
  /** Reports a committed change, and reloads the lists. */
  onChange(message: string, response: { pending: string[] }): void;
  /** Opens a dialog, which is rendered again whenever the lists change. */
  open(dialog: (props: AccessProps) => VNode): void;
  onClose(): void;
}

interface ListProps<T> {
  readonly label: string;
  readonly heads: readonly Head[];
  readonly entries: readonly T[];
  readonly search: string;
  /** The texts in which to search. */
  texts(entry: T): readonly string[];
  row(entry: T): VNode;
}

/** A table of the entries that match the search, with a last column for actions. */
export function EntryList<T>({ label, heads, entries, search, texts, row }: ListProps<T>) {
  const matches = entries.filter((entry) =>
    texts(entry).some((text) => text.toLowerCase().includes(search.toLowerCase())),
  );
  if (matches.length === 0) {
    return (
      <Card>
        <Empty title={`No ${label.toLowerCase()}${search && " match the search"}`} />
      </Card>
    );
  }
  return (
    <>
      <Table label={label} heads={[...heads, { label: "Actions", hidden: true }]}>
        {matches.slice(0, ROWS_MAX).map(row)}
      </Table>
      {matches.length > ROWS_MAX && (
        <p class="muted small">
          Showing {ROWS_MAX} of {count(matches.length)}. Search to find the others.
        </p>
      )}
    </>
  );
}

export function ChangeCell({ change }: { change: Change | undefined }) {
  return (
    <td class="wrap muted small">
      {change?.atMs ? `${timestamp(Number(change.atMs))}${change.by && ` by ${change.by}`}` : "–"}
    </td>
  );
}

/** Warns about a change that takes away the access of the last administrator or of oneself. */
export function Lockout({ last = false, self }: { last?: boolean; self: boolean }) {
  if (last) {
    return (
      <Notice tone="bad">
        This user is the last administrator. Give another user the admin role first.
      </Notice>
    );
  }
  return self ? (
    <Notice tone="warn">
      <strong>You are about to lock yourself out.</strong> To manage access afterwards, you need
      another administrator credential or the cluster secret.
    </Notice>
  ) : null;
}
