// The leases that the user may see, with the locks and other keys that they hold.

import { Timer } from "lucide";
import { useState } from "preact/hooks";
import { usePolled } from "../load.js";
import { keyCommand, leaseText, parseLease } from "../notation.js";
import { address } from "../route.js";
import type { Session } from "../session.js";
import { count } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
  Table,
} from "../ui/index.js";
import { Pager } from "../ui/pager.js";
import { Countdown, HOLDER_HEADS, HolderCells, KeyLink, LOCK_NOTE } from "./cells.js";
import { LeaseDetail } from "./detail.js";
import { FindLease } from "./find.js";
import { readPage, readRow } from "./read.js";
import { RevokeDialog } from "./revoke.js";
import "./leases.css";

const LIST_POLL_MS = 2_000;
const KEYS_POLL_MS = 15_000;

export function LeasesPage(props: PageProps) {
  const id = parseLease(props.route.field("id"), false);
  return id ? (
    <LeaseDetail key={String(id)} id={id} session={props.session} />
  ) : (
    <LeaseList {...props} />
  );
}

function LeaseList({ route, session }: PageProps) {
  const from = route.field("from");
  const {
    value: page,
    failure,
    again,
  } = usePolled((signal) => readPage(from, signal), LIST_POLL_MS, [from, session]);
  const [revoking, setRevoking] = useState<bigint | undefined>(undefined);
  const mayRevoke = session.write.length > 0;
  const hasOwners = page?.leases.some(({ owner }) => owner !== "") ?? false;
  return (
    <>
      <PageHeader
        title="Leases and locks"
        description={
          session.admin
            ? "A lease keeps its keys alive while a client renews it."
            : "Your own leases. Only administrators see those of other users."
        }
      />
      <FindLease session={session} />
      <Failure error={failure} retry={again} />
      {!page && !failure && <Loading />}
      {page?.leases.length === 0 && (
        <Card>
          <Empty
            icon={Timer}
            title={from || page.nextPageToken ? "No leases on this page" : "No leases"}
          >
            {mayRevoke
              ? "Locks, elections and service registrations appear here while they are held."
              : "Your role cannot create leases."}
          </Empty>
        </Card>
      )}
      {page && page.leases.length > 0 && (
        <>
          <Card>
            <Table
              label="Leases"
              heads={[
                hasOwners ? "Lease and owner" : "Lease",
                "Expires in",
                "Keys",
                ...HOLDER_HEADS,
                mayRevoke && { label: "Actions", hidden: true },
              ]}
            >
              {page.leases.map((lease) => (
                <tr key={String(lease.id)}>
                  <td>
                    <a class="mono" href={address("leases", { id: String(lease.id) })}>
                      {leaseText(lease.id)}
                    </a>
                    <div class="muted small truncate lease-owner">{lease.owner}</div>
                  </td>
                  <td>
                    <Countdown {...lease} readAt={page.readAt} />
                  </td>
                  <KeyCells id={lease.id} session={session} />
                  {mayRevoke && (
                    <td class="num">
                      <Button
                        small
                        label={`Revoke lease ${leaseText(lease.id)}`}
                        onClick={() => setRevoking(lease.id)}
                      >
                        Revoke
                      </Button>
                    </td>
                  )}
                </tr>
              ))}
            </Table>
          </Card>
          <small>{LOCK_NOTE}</small>
        </>
      )}
      <Pager route={route} next={page?.nextPageToken} />
      <CliHint command={keyCommand("lease list")} />
      {revoking !== undefined && (
        <RevokeDialog
          id={revoking}
          session={session}
          onClose={() => {
            setRevoking(undefined);
            again();
          }}
        />
      )}
    </>
  );
}

function KeyCells({ id, session }: { id: bigint; session: Session }) {
  const { value: lease, failure } = usePolled((signal) => readRow(id, signal), KEYS_POLL_MS);
  const first = lease?.keys[0];
  if (failure || !lease || first === undefined) {
    const none = session.canRead("") ? "No keys" : "No readable keys";
    const state = lease ? none : lease === null ? "Ended" : "…";
    return (
      <td colSpan={3} class="muted" title={failure?.message}>
        {failure ? "The keys cannot be listed" : state}
      </td>
    );
  }
  return (
    <>
      <td class="lease-keys">
        <div>
          <KeyLink name={first} />
          {(lease.keys.length > 1 || lease.moreKeys) && (
            <Badge>
              +{count(lease.keys.length - 1)}
              {lease.moreKeys && " or more"}
            </Badge>
          )}
        </div>
      </td>
      <HolderCells holder={lease.holders.get(first)} />
    </>
  );
}
