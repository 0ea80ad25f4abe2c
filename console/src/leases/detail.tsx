// One lease with all its keys.

import { ArrowLeft, TimerOff } from "lucide";
import { useState } from "preact/hooks";
import { usePolled } from "../load.js";
import { leaseCommand, leaseText } from "../notation.js";
import { address } from "../route.js";
import type { Session } from "../session.js";
import { count, span } from "../text.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  PageHeader,
  Stat,
  Table,
} from "../ui/index.js";
import { Countdown, HOLDER_HEADS, HolderCells, KeyLink, LOCK_NOTE } from "./cells.js";
import { readLease } from "./read.js";
import { RevokeDialog } from "./revoke.js";

const POLL_MS = 3_000;
const VALUES_MAX = 10;

export function LeaseDetail({ id, session }: { id: bigint; session: Session }) {
  const [revoking, setRevoking] = useState(false);
  // Polling another user's lease would fill the audit log.
  const [denied, setDenied] = useState(false);
  const {
    value: lease,
    failure,
    again,
  } = usePolled(
    async (signal) => (denied ? undefined : readLease(id, VALUES_MAX, signal)),
    POLL_MS,
  );
  if (failure?.kind === "permission-denied" && !denied) {
    setDenied(true);
  }
  return (
    <>
      <PageHeader
        title={`Lease ${leaseText(id)}`}
        actions={
          <>
            <Button icon={ArrowLeft} href={address("leases")}>
              All leases
            </Button>
            {lease && session.write.length > 0 && (
              <Button variant="danger" onClick={() => setRevoking(true)}>
                Revoke…
              </Button>
            )}
          </>
        }
      />
      {denied ? (
        <Card>
          <Empty title="This lease belongs to another user">
            Only its owner and administrators can see it.
          </Empty>
        </Card>
      ) : (
        <Failure error={failure} retry={again} />
      )}
      {lease === undefined && !failure && !denied && <Loading />}
      {lease === null && (
        <Card>
          <Empty icon={TimerOff} title="No such lease">
            It has expired, was revoked or never existed.
          </Empty>
        </Card>
      )}
      {lease && (
        <>
          <div class="stats">
            <Stat label="Expires in" value={<Countdown {...lease} />} />
            <Stat label="TTL" value={span(lease.grantedTtl)} hint="restarts at each renewal" />
            {lease.owner && <Stat label="Owner" value={lease.owner} />}
            <Stat
              label="Keys"
              value={`${count(lease.keys.length)}${lease.moreKeys ? "+" : ""}`}
              hint={!session.canRead("") && "that your role can read"}
            />
          </div>
          {lease.keys.length > 0 && (
            <Card
              title={lease.moreKeys ? "Attached keys (incomplete)" : "Attached keys"}
              description={
                lease.keys.length > VALUES_MAX
                  ? `Values are shown for the first ${VALUES_MAX} keys.`
                  : LOCK_NOTE
              }
            >
              <Table label="Attached keys" heads={["Key", ...HOLDER_HEADS]}>
                {lease.keys.map((key) => (
                  <tr key={key}>
                    <td class="lease-keys">
                      <div>
                        <KeyLink name={key} />
                      </div>
                    </td>
                    <HolderCells holder={lease.holders.get(key)} />
                  </tr>
                ))}
              </Table>
            </Card>
          )}
          <CliHint command={leaseCommand("show", id)} />
        </>
      )}
      {revoking && (
        <RevokeDialog
          id={id}
          session={session}
          onClose={() => {
            setRevoking(false);
            again();
          }}
        />
      )}
    </>
  );
}
