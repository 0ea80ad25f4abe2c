// Confirms a revocation with a fresh list of the keys that it deletes.

import { kv } from "../api.js";
import { usePolled } from "../load.js";
import { leaseCommand, leaseText } from "../notation.js";
import type { Session } from "../session.js";
import { several, visibleKey } from "../text.js";
import { CliHint, ConfirmDialog, Failure, Loading, Notice, toast } from "../ui/index.js";
import { readLease } from "./read.js";

const POLL_MS = 3_000;

interface RevokeProps {
  readonly id: bigint;
  readonly session: Session;
  readonly onClose: () => void;
}

export function RevokeDialog({ id, session, onClose }: RevokeProps) {
  const { value: lease, failure } = usePolled((signal) => readLease(id, 0, signal), POLL_MS, [id]);
  const revoke = async (): Promise<void> =>
    toast((await kv.revokeLease(id)) ? "Lease revoked" : "The lease had already ended");
  return (
    // Listing the keys needs every shard, but evicting a holder must also work during an outage.
    <ConfirmDialog
      title="Revoke lease"
      confirm="Revoke"
      danger
      disabled={!lease && !failure}
      typed={failure && "revoke"}
      action={revoke}
      onClose={onClose}
    >
      {lease === undefined && !failure && <Loading label="Listing its keys" />}
      {lease === null && <Notice>This lease has ended.</Notice>}
      {failure && <p>The lease's keys cannot be listed now. Revoking it deletes them all.</p>}
      <Failure error={failure} />
      {lease && !failure && (
        <>
          <p>
            This ends lease <code>{leaseText(id)}</code>
            {lease.owner && ` of ${lease.owner}`} and deletes{" "}
            <strong>
              {lease.moreKeys && "at least "}
              {several(lease.keys.length, "key")}
            </strong>
            {!session.canRead("") && ", plus any attached keys that your role cannot read"}.
          </p>
          {lease.keys.length > 0 && (
            // biome-ignore lint/a11y/noNoninteractiveTabindex: a list that scrolls needs the focus.
            <ul class="lease-key-list mono" aria-label="Keys to delete" tabIndex={0}>
              {lease.keys.map((key) => (
                <li key={key}>{visibleKey(key)}</li>
              ))}
            </ul>
          )}
          <Notice tone="warn">
            Any locks are released at once, but their holder may not notice until its next renewal.
          </Notice>
        </>
      )}
      <CliHint command={leaseCommand("revoke", id)} />
    </ConfirmDialog>
  );
}
