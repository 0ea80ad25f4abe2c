// The cluster's most recent events.

import { ScrollText, TriangleAlert } from "lucide";
import { useState } from "preact/hooks";

import type { ClusterEvent } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { usePolled } from "../load.js";
import { FAN_OUT_TIMEOUT_MS } from "../observed.js";
import { go } from "../route.js";
import { exactTimestamp, several, visible } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  CopyButton,
  Empty,
  Failure,
  Loading,
  NodeLink,
  Notice,
  PageHeader,
  type PageProps,
  Table,
} from "../ui/index.js";
import { isDestructive, listEvents, RECENT_MAX } from "./destructive.js";
import { UndoDialog } from "./undo.js";
import "./events.css";

const POLL_MS = 4_000;

const KINDS = new Map([
  ["range_delete", "Range delete"],
  ["restore", "Restore"],
  ["election", "Election"],
  ["membership", "Membership"],
  ["alarm", "Alarm"],
  ["split", "Split"],
  ["index", "Index"],
  ["history", "History"],
  ["quota", "Quota"],
]);

/** A kind that a later release adds keeps its identifier. */
const kindName = (kind: string): string => KINDS.get(kind) ?? visible(kind);

export function EventsPage({ route, session: { admin } }: PageProps) {
  const kind = route.field("kind");
  const { value, failure, again } = usePolled(
    (signal) =>
      listEvents(
        (request) => maintenance.listEvents(request, { signal, timeoutMs: FAN_OUT_TIMEOUT_MS }),
        kind,
      ),
    POLL_MS,
    [kind, admin],
  );
  const [undoing, setUndoing] = useState<ClusterEvent>();
  const onlyDestructive = route.field("only") === "destructive";
  const destructive = value?.events.filter(isDestructive) ?? [];
  const shown = onlyDestructive ? destructive : (value?.events ?? []);
  return (
    <>
      <PageHeader
        title="Events"
        description={`What happened in the cluster, newest first.${admin ? "" : " Only administrators see users and keys."}`}
        actions={
          <>
            <label class="check">
              <input
                type="checkbox"
                checked={onlyDestructive}
                onChange={() =>
                  go(route.with({ only: onlyDestructive ? "" : "destructive" }), true)
                }
              />
              Only destructive
            </label>
            <select
              aria-label="Kind"
              value={kind}
              onChange={({ currentTarget }) => go(route.with({ kind: currentTarget.value }), true)}
            >
              {[...new Set(["", ...KINDS.keys(), kind])].map((id) => (
                <option key={id} value={id}>
                  {kindName(id) || "All kinds"}
                </option>
              ))}
            </select>
          </>
        }
      />
      <Failure error={failure} retry={again} />
      {!value && !failure && <Loading />}
      {value?.warning && (
        <Notice tone="warn">
          <strong>The list may be incomplete:</strong> {value.warning}
        </Notice>
      )}
      {!onlyDestructive && destructive[0] && (
        <Notice tone="warn">
          The list has <strong>{several(destructive.length, "destructive event")}</strong>. The
          newest was at {exactTimestamp(destructive[0].timeMs)}.
        </Notice>
      )}
      {!onlyDestructive && value?.truncated && (
        <Notice>
          Only the newest {RECENT_MAX} events and older destructive events are shown.
          {!kind && " Select a kind to see older events."}
        </Notice>
      )}
      {value && (
        <Card>
          {shown.length > 0 ? (
            <EventTable events={shown} admin={admin} onUndo={setUndoing} />
          ) : (
            <Empty
              icon={ScrollText}
              title={`No ${onlyDestructive ? "destructive " : ""}events${kind && " of this kind"}`}
            />
          )}
        </Card>
      )}
      {value && <CliHint command={kind ? "events --kind" : "events"} argument={kind} />}
      {admin && undoing && <UndoDialog event={undoing} onClose={() => setUndoing(undefined)} />}
    </>
  );
}

interface TableProps {
  readonly events: readonly ClusterEvent[];
  readonly admin: boolean;
  readonly onUndo: (event: ClusterEvent) => void;
}

function EventTable({ events, admin, onUndo }: TableProps) {
  // Events have no id. A row needs a stable key to keep the focus when newer events arrive.
  const repeats = new Map<string, number>();
  return (
    <Table
      label="Events"
      heads={[
        "Time (UTC)",
        "Kind",
        "Node",
        admin && "User",
        "Event",
        admin && { label: "Actions", hidden: true },
      ]}
    >
      {events.map((event) => {
        const { kind, node, user, text } = event;
        const destructive = isDestructive(event);
        const time = exactTimestamp(event.timeMs);
        const id = `${time} ${node} ${kind}`;
        repeats.set(id, (repeats.get(id) ?? 0) + 1);
        return (
          <tr
            key={`${id} ${repeats.get(id)}`}
            class={destructive ? "event-destructive" : undefined}
          >
            <td>
              <div class="row event-time">
                <time class="mono">{time}</time>
                <CopyButton text={time} label={`Copy ${time}`} />
              </div>
            </td>
            <td>
              <Badge>{kindName(kind)}</Badge>
            </td>
            <td>{node ? <NodeLink id={node} /> : "–"}</td>
            {admin && <td>{visible(user) || "–"}</td>}
            <td class="wrap event-text">
              {destructive && (
                <>
                  <Badge tone="bad" icon={TriangleAlert}>
                    Destructive
                  </Badge>{" "}
                </>
              )}
              {visible(text)}
            </td>
            {admin && (
              <td class="num">
                {kind === "range_delete" && destructive && (
                  <Button small label={`Undo the delete at ${time}`} onClick={() => onUndo(event)}>
                    Undo…
                  </Button>
                )}
              </td>
            )}
          </tr>
        );
      })}
    </Table>
  );
}
