// Shows which nodes encrypt their data, the bytes under each key, and when a key can be removed.

import type { KeySummary, NodeEncryption } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { security } from "../api.js";
import { usePolled } from "../load.js";
import { bytes, listed } from "../text.js";
import { Badge, Card, Failure, Notice, Table } from "../ui/index.js";

const POLL_MS = 5_000;
const TIMEOUT_MS = 5_000;
const PLAINTEXT = "plaintext";

const USES: Record<string, string> = {
  active: "active on",
  in_data: "still in use on",
  in_copies: "in use by node copies on",
};

function encrypts(node: NodeEncryption): boolean {
  return node.keys.some((key) => key.active && key.id !== PLAINTEXT);
}

/** Renders nothing unless a node has a key. */
export function Encryption() {
  const { value, failure } = usePolled(
    (signal) => security.getEncryption({}, { signal, timeoutMs: TIMEOUT_MS }),
    POLL_MS,
  );
  if (!value?.keys.length) {
    return null;
  }
  // A stale table could wrongly say that a key can be removed.
  if (failure) {
    return (
      <Card title="Encryption at rest">
        <Failure error={failure} />
      </Card>
    );
  }

  const nodesWhere = (test: (node: NodeEncryption) => boolean) =>
    value.nodes.filter(test).map(({ node }) => node);
  const summary = Object.entries({
    Enabled: nodesWhere(encrypts),
    Disabled: nodesWhere((node) => !encrypts(node)),
    Converting: nodesWhere((node) => node.converting),
    Unknown: value.silent.map(({ id }) => id),
  }).map(([label, nodes]) => nodes.length > 0 && `${label} on ${listed(nodes)}. `);

  return (
    <>
      <Card title="Encryption at rest" description={summary} flush>
        <Table
          label="Encryption keys"
          heads={[
            "Key",
            "File",
            "State",
            { label: "Data", numeric: true },
            { label: "Node copies", numeric: true },
          ]}
        >
          {value.keys.map((key) => (
            <KeyRow key={key.id} summary={key} />
          ))}
        </Table>
      </Card>
      {value.nodes
        .filter((node) => node.conversionError)
        .map(({ node, conversionError }) => (
          <Notice key={node} tone="warn">
            The conversion fails on {node}: {conversionError}
          </Notice>
        ))}
    </>
  );
}

function KeyRow({ summary }: { summary: KeySummary }) {
  const { id, files, state, nodes, dataBytes, copyBytes } = summary;
  const use = USES[state];
  return (
    <tr>
      <td>
        <code>{id}</code>
      </td>
      <td>{id !== PLAINTEXT && (files.join(", ") || "not configured")}</td>
      <td>
        {state === "removable" ? (
          <Badge tone="good">can be removed</Badge>
        ) : (
          <Badge tone={state === "active" ? "info" : "warn"}>
            {use ? `${use} ${listed(nodes)}` : "keep it until all nodes respond"}
          </Badge>
        )}
      </td>
      <td class="num">{bytes(dataBytes)}</td>
      <td class="num">{bytes(copyBytes)}</td>
    </tr>
  );
}
