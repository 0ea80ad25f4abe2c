// Lists a key's versions, and shows the one that the URL field `version` selects.

import { Undo2 } from "lucide";
import { useState } from "preact/hooks";

import {
  HistoryOperation,
  type HistoryPolicy,
  type KeyVersion,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useChangeView } from "../document/change.js";
import { useLoaded, usePolled } from "../load.js";
import { address, go, type Route } from "../route.js";
import type { Session } from "../session.js";
import { span } from "../text.js";
import { Button, Card, Failure, Loading, Table } from "../ui/index.js";
import { Pager } from "../ui/pager.js";
import { VERSION_HEADS, VersionCells } from "./cells.js";
import { expiryNote, versionContent } from "./model.js";
import { PurgeDialog } from "./purge.js";
import { RollbackDialog, type RollbackIntent } from "./rollback.js";
import { readVersion } from "./versions.js";

const PAGE_VERSIONS = 10;
const POLL_MS = 3_000;

export function NoTimeline({ session }: { session: Session }) {
  return (
    <p class="muted small">
      No history is kept for this key.{" "}
      {session.admin ? (
        <a href={address("history", { tab: "policies" })}>Enable history for a prefix</a>
      ) : (
        "An administrator can enable it"
      )}
      .
    </p>
  );
}

interface TimelineProps {
  readonly name: string;
  /** The version that the page shows: 0 if the key is absent, and undefined while it loads. */
  readonly current: bigint | undefined;
  readonly policy: HistoryPolicy;
  readonly route: Route;
  readonly session: Session;
}

export function Timeline({ name, current, policy, route, session }: TimelineProps) {
  const pageToken = route.field("from");
  const { value, failure, again } = usePolled(
    (signal) =>
      historyService.listVersions(
        { key: name, pageToken, limit: PAGE_VERSIONS, omitValues: true },
        { signal, timeoutMs: TIMEOUT_MS },
      ),
    POLL_MS,
    [pageToken],
  );
  const [rollback, setRollback] = useState<RollbackIntent>();
  const [purging, setPurging] = useState(false);

  const chosen = route.field("version");
  const selected = /^\d{1,19}$/.test(chosen) ? BigInt(chosen) : value?.versions[0]?.version;
  const select = (version: bigint): void => go(route.with({ version: String(version) }), true);
  const showNewest = (): void => go(address("document", { key: name }), true);

  const rollBack = (to: bigint): void => setRollback({ name, to, seen: current ?? 0n });
  return (
    <Card
      title="History"
      description={`Up to ${policy.versions} versions are kept, each for ${span(policy.keepSeconds)} after it is replaced.`}
      actions={
        session.admin &&
        selected !== undefined && (
          <Button small onClick={() => setPurging(true)}>
            Purge…
          </Button>
        )
      }
    >
      <div class="stack">
        <Failure error={failure} retry={again} />
        {!value && !failure && <Loading />}
        {value?.versions.length === 0 && (
          <p class="muted">
            {policy.ready
              ? "The history has no version of this key."
              : "The current values are still being recorded."}
          </p>
        )}
        {value && selected !== undefined && (
          <div class="document-history">
            <Table
              class="stacked"
              label="Versions of the key"
              heads={["Version", ...VERSION_HEADS]}
            >
              {value.versions.map((row) => (
                <tr key={String(row.version)} aria-current={row.version === selected || undefined}>
                  <td>
                    <Button
                      small
                      variant={row.version === selected ? "primary" : "ghost"}
                      onClick={() => select(row.version)}
                    >
                      {String(row.version)}
                    </Button>
                  </td>
                  <VersionCells version={row} />
                </tr>
              ))}
            </Table>
            <VersionView
              name={name}
              version={selected}
              current={current}
              onRollback={session.canWrite(name) && current !== undefined && rollBack}
            />
          </div>
        )}
        <Pager route={route} next={value?.nextPageToken} />
      </div>
      {rollback && (
        <RollbackDialog {...rollback} onDone={showNewest} onClose={() => setRollback(undefined)} />
      )}
      {purging && <PurgeDialog name={name} onClose={() => setPurging(false)} />}
    </Card>
  );
}

function gapBefore({ truncated, previousVersion, operation, deleted }: KeyVersion): string | false {
  if (truncated || previousVersion) {
    return "Earlier versions were trimmed or purged.";
  }
  return (deleted || operation === HistoryOperation.EXISTING) && "The history starts here.";
}

interface VersionProps extends Pick<TimelineProps, "name" | "current"> {
  readonly version: bigint;
  readonly onRollback: ((to: bigint) => void) | false;
}

function VersionView({ name, version, current, onRollback }: VersionProps) {
  const renderChange = useChangeView();
  const { value, failure, again } = useLoaded(
    async (signal) => {
      const change = await readVersion(name, version, signal);
      return { change, previous: await readVersion(name, change?.previousVersion, signal) };
    },
    [version],
  );
  if (!value) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }

  const { change, previous } = value;
  if (!change) {
    return <p class="muted">The history does not have version {String(version)}.</p>;
  }

  // The current version and a removal have nothing to restore, so they offer the version before.
  const target = change.deleted || version === current ? previous : change;
  return renderChange({
    title: `${change.deleted ? "Removed" : "Stored"} in version ${version}`,
    before: versionContent(previous),
    after: versionContent(change),
    deleted: change.deleted,
    gap: !previous && gapBefore(change),
    note: expiryNote(previous, change),
    actions: onRollback && target && !target.deleted && (
      <Button icon={Undo2} onClick={() => onRollback(target.version)}>
        {current ? "Roll back to" : "Restore"} version {String(target.version)}…
      </Button>
    ),
  });
}
