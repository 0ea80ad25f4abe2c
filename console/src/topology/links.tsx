// The matrix of the network links between the nodes.

import type { PeerLink } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { duration } from "../text.js";
import { Badge, Card, Table } from "../ui/index.js";
import type { Member } from "../verdict.js";

/** Renders nothing if no node reports a link. */
export function Links({ nodes }: { nodes: readonly Member[] }) {
  if (!nodes.some(({ links }) => links?.length)) {
    return null;
  }
  const heads = nodes.map(({ id }) => ({ label: `To ${id}`, numeric: true }));
  return (
    <Card
      flush
      title="Network links"
      description="Round-trip times as the node in each row measures them. A link without a badge is up."
    >
      <Table label="Network links" heads={["From", ...heads]}>
        {nodes.map((from) => (
          <tr key={from.id}>
            <th scope="row">{from.id}</th>
            {nodes.map(({ id }) => (
              <td key={id} class="num">
                {id === from.id ? "–" : <Link link={from.links?.find(({ peer }) => peer === id)} />}
              </td>
            ))}
          </tr>
        ))}
      </Table>
    </Card>
  );
}

function Link({ link }: { link: PeerLink | undefined }) {
  if (link === undefined) {
    return <span class="muted">not reported</span>;
  }
  const { state, roundTripSeconds } = link;
  const time = roundTripSeconds === undefined ? undefined : duration(roundTripSeconds);
  if (state === "up") {
    return <span>{time ?? state}</span>;
  }
  return (
    <Badge dot tone={state === "down" ? "bad" : "warn"}>
      {time ? `${state}, ${time}` : state}
    </Badge>
  );
}
