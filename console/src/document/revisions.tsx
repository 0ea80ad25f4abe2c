// Lists a key's changes in etcd mode, and shows the selected change as a diff or as a value.

import { useState } from "preact/hooks";

import type { KeyChange } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { etcdAdmin } from "../api.js";
import { useLoaded, usePolled } from "../load.js";
import { leaseText } from "../notation.js";
import { describeRevisions } from "../overview/etcd.js";
import type { Route } from "../route.js";
import { Button, Card, Failure, Loading, Table } from "../ui/index.js";
import { Pager } from "../ui/pager.js";
import { useChangeView } from "./change.js";
import { etcdContent } from "./layout.js";

const PAGE_CHANGES = 10;
const POLL_MS = 3_000;
const TIMEOUT_MS = 10_000;

function kindOf({ writes }: KeyChange): string {
  return ["Deleted", "Created"][Number(writes)] ?? "Updated";
}

export function Revisions({ name, route }: { name: string; route: Route }) {
  const from = route.field("from");
  const maxRevision = /^\d{1,19}$/.test(from) ? BigInt(from) : 0n;
  const [chosen, choose] = useState<{ from: string; revision: bigint }>();
  const { value, failure, again } = usePolled(
    (signal) =>
      etcdAdmin.getKeyHistory(
        { key: name, maxRevision, limit: PAGE_CHANGES, omitValues: true },
        { signal, timeoutMs: TIMEOUT_MS },
      ),
    POLL_MS,
    [maxRevision],
  );

  const selected = chosen?.from === from ? chosen.revision : value?.changes[0]?.revision;
  return (
    <Card title="History" description={value && describeRevisions(value)}>
      <div class="stack">
        <Failure error={failure} retry={again} />
        {!value && !failure && <Loading />}
        {value?.changes.length === 0 && <p class="muted">The history has no change of this key.</p>}
        {value && selected !== undefined && (
          <div class="document-history">
            <Table label="Changes of the key" heads={["Revision", "Change", "Lease"]}>
              {value.changes.map((change) => (
                <tr
                  key={String(change.revision)}
                  aria-current={change.revision === selected || undefined}
                >
                  <td>
                    <Button
                      small
                      variant={change.revision === selected ? "primary" : "ghost"}
                      onClick={() => choose({ from, revision: change.revision })}
                    >
                      {String(change.revision)}
                    </Button>
                  </td>
                  <td>{kindOf(change)}</td>
                  <td class="mono">{change.lease ? leaseText(change.lease) : "–"}</td>
                </tr>
              ))}
            </Table>
            <ChangeView name={name} revision={selected} />
          </div>
        )}
        <Pager route={route} next={value && String(value.nextRevision || "")} />
      </div>
    </Card>
  );
}

/** Reads a change and the one before it separately, because one large value can fill a page. */
async function readChange(key: string, revision: bigint, signal: AbortSignal) {
  const read = (maxRevision: bigint) =>
    etcdAdmin.getKeyHistory({ key, maxRevision, limit: 1 }, { signal, timeoutMs: TIMEOUT_MS });

  const { changes, nextRevision } = await read(revision);
  const [change] = changes;
  if (change?.revision !== revision) {
    return null;
  }

  const [previous] = nextRevision ? (await read(nextRevision)).changes : [];
  return {
    change,
    lacksPrevious: !previous && change.writes !== 1n,
    before: previous?.writes ? etcdContent(previous.value) : "",
    after: change.writes ? etcdContent(change.value) : "",
  };
}

function ChangeView({ name, revision }: { name: string; revision: bigint }) {
  const renderChange = useChangeView();
  const { value, failure, again } = useLoaded(
    (signal) => readChange(name, revision, signal),
    [revision],
  );
  if (value === undefined) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }
  if (value === null) {
    return <p class="muted">Revision {String(revision)} has been compacted.</p>;
  }

  const { change, lacksPrevious, before, after } = value;
  return renderChange({
    title: `${kindOf(change)} at revision ${revision}`,
    before,
    after,
    deleted: !change.writes,
    gap: lacksPrevious && "The previous value is compacted.",
  });
}
