// The responding node's slowest calls, with a latency breakdown for writes.

import type { SlowCall } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { useLoaded } from "../load.js";
import { Failure, type PageProps, Shell, Table, Title } from "../parts.js";
import { address, type Page } from "../route.js";
import { clock, duration, visible } from "../text.js";

/** The pages that show the keys of an operation. */
const PLACES: Record<string, readonly [Page, string]> = {
  get: ["document", "key"],
  put: ["document", "key"],
  delete: ["document", "key"],
  range: ["keys", "prefix"],
  scan: ["keys", "prefix"],
};

export function Slow({ view: { cluster } }: PageProps) {
  const { value, failure, again } = useLoaded((signal) => admin.listSlow({}, { signal }));
  return (
    <>
      <Title text="Slowest calls" />
      <p>
        The slowest calls that {value?.node ?? cluster?.status.node ?? "the node"} served in the
        last hour. Other nodes list their own.
      </p>
      {failure && <Failure error={failure} />}
      {value && (
        <Table
          label="Slowest calls"
          heads={["Call", "Key", "Duration", "Queue", "Log", "Majority", "Apply", "Time", "Error"]}
        >
          {value.calls.map((call) => (
            <Line key={`${call.beganMs} ${call.key} ${call.seconds}`} call={call} />
          ))}
        </Table>
      )}
      <p class="actions">
        <button type="button" onClick={again}>
          Refresh
        </button>
      </p>
      <h2>Stages of a write</h2>
      <dl class="pairs">
        <dt>Queue</dt>
        <dd>
          Until the shard's leader accepts the write. High under heavy load or without a leader.
        </dd>
        <dt>Log</dt>
        <dd>Until the write is on the leader's disk. High if that disk is slow.</dd>
        <dt>Majority</dt>
        <dd>
          Until a majority of replicas has the write. High if their disks or the network are slow.
        </dd>
        <dt>Apply</dt>
        <dd>Until the write is visible to reads. High if the storage engine is falling behind.</dd>
      </dl>
      <Shell command="slow" />
    </>
  );
}

function Line({ call }: { call: SlowCall }) {
  const { op, key, moreKeys, beganMs, seconds, stages, reason } = call;
  const way = stages && [
    stages.queueSeconds,
    stages.logSeconds,
    stages.majoritySeconds,
    stages.applySeconds,
  ];
  return (
    <tr>
      <th scope="row">{op.replaceAll("_", " ")}</th>
      <td>
        <KeyLink op={op} name={key} /> {moreKeys > 0 && <small>and {moreKeys} more</small>}
      </td>
      <td>{duration(seconds)}</td>
      {[0, 1, 2, 3].map((stage) => (
        <td key={stage}>{way ? duration(way[stage] ?? 0) : ""}</td>
      ))}
      <td>{clock(Number(beganMs))}</td>
      <td>{reason}</td>
    </tr>
  );
}

/** Links to a key's page, unless the node has truncated the key. */
function KeyLink({ op, name }: { op: string; name: string }) {
  const place = PLACES[op];
  if (place === undefined || name === "" || name.endsWith("…")) {
    return <>{visible(name)}</>;
  }
  const [page, field] = place;
  return <a href={address(page, { [field]: name })}>{visible(name)}</a>;
}
