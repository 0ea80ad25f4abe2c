// The secondary indexes that the user can query, with their state, size and use.

import { ListOrdered, Plus } from "lucide";
import { useState } from "preact/hooks";

import type { Index } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { queryService } from "../api.js";
import { formatPath } from "../browse/fields.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { usePolled } from "../load.js";
import { address } from "../route.js";
import { bytes, count, several, timestamp, visible, visibleKey } from "../text.js";
import {
  Button,
  Card,
  CliHint,
  ConfirmDialog,
  Empty,
  Failure,
  Loading,
  Notice,
  PageHeader,
  type PageProps,
  Table,
  toast,
} from "../ui/index.js";
import { CreateDialog } from "./create.js";
import { fieldName } from "./definition.js";
import { parseApiExpression } from "./expression.js";
import { BUILD_POLL_MS, BuildProgress, IndexState } from "./progress.js";

/** Longer than during a build, because each list queries every shard. */
const IDLE_POLL_MS = 5_000;

export function IndexesPage({ session }: PageProps) {
  const [pollMs, setPollMs] = useState(IDLE_POLL_MS);
  const {
    value: indexes,
    failure,
    again,
  } = usePolled(
    async (signal) => {
      const { indexes } = await queryService.listIndexes({}, { signal, timeoutMs: TIMEOUT_MS });
      setPollMs(indexes.every(({ ready }) => ready) ? IDLE_POLL_MS : BUILD_POLL_MS);
      return indexes;
    },
    pollMs,
    [session],
  );

  const [warning, setWarning] = useState("");
  const [dialog, setDialog] = useState<"create" | Index | undefined>(undefined);
  const close = (): void => {
    setDialog(undefined);
    again();
  };
  return (
    <>
      <PageHeader
        title="Indexes"
        description={
          session.admin
            ? "An index finds and sorts documents by their fields without a scan."
            : "The indexes that you can query. Only administrators create and drop indexes."
        }
        actions={
          session.admin &&
          indexes && (
            <Button variant="primary" icon={Plus} onClick={() => setDialog("create")}>
              New index
            </Button>
          )
        }
      />
      <Failure error={failure} retry={again} />
      {warning && (
        <Notice
          tone="warn"
          actions={
            <Button small onClick={() => setWarning("")}>
              Dismiss
            </Button>
          }
        >
          <p role="status">{visible(warning)}</p>
        </Notice>
      )}
      {!indexes && !failure && <Loading />}
      {indexes?.length === 0 && (
        <Card>
          <Empty icon={ListOrdered} title="No indexes">
            Without an index, a filter scans its folder, and documents are listed in key order.
          </Empty>
        </Card>
      )}
      {indexes && indexes.length > 0 && (
        <Card>
          <Table
            label="Indexes"
            heads={[
              "Name",
              "Keys",
              "Fields",
              "State",
              { label: "Size", numeric: true },
              { label: "Reads", numeric: true },
              "Last read",
              session.admin && { label: "Actions", hidden: true },
            ]}
          >
            {indexes.map((index) => (
              <Row
                key={index.name}
                index={index}
                onDrop={session.admin && (() => setDialog(index))}
              />
            ))}
          </Table>
        </Card>
      )}
      {indexes && indexes.length > 0 && (
        <p class="muted small">
          Sizes are estimates for one replica. Reads are the pages served since each node started.
        </p>
      )}
      <CliHint command="index list" />
      {dialog === "create" && <CreateDialog onWarning={setWarning} onClose={close} />}
      {typeof dialog === "object" && <DropDialog index={dialog} onClose={close} />}
    </>
  );
}

function Row({ index, onDrop }: { index: Index; onDrop: (() => void) | false }) {
  const { name, prefix, pattern, segments, delimiter, sizeBytes, reads, lastReadMs } = index;
  const fields = index.fields.map(fieldName);
  const columns = index.fields
    .flatMap((field) => parseApiExpression(field) ?? [])
    .map(({ path }) => formatPath(path));
  return (
    <tr>
      <th scope="row" class="mono">
        {name}
      </th>
      <td class="wrap">
        <a
          class={(pattern || prefix) && "mono"}
          href={address("keys", { prefix, columns: columns.join("\n"), flat: "yes" })}
        >
          {visibleKey(pattern || prefix) || "All keys"}
        </a>
        {pattern && <div class="muted small">Pattern: each match is a partition</div>}
        {!pattern && prefix.includes("*") && (
          <div class="warn small">Prefix: * is not a wildcard</div>
        )}
        {!pattern && segments > 0 && (
          <div class="muted small">
            Partitioned by {several(segments, "segment")}, at <code>{delimiter}</code>
          </div>
        )}
      </td>
      <td class="mono wrap">{visible(fields.join(", "))}</td>
      <td>
        <div class="index-state">
          <IndexState index={index} />
          {!index.ready && <BuildProgress index={index} />}
        </div>
      </td>
      <td class="num">{sizeBytes === undefined ? "–" : bytes(sizeBytes)}</td>
      <td class="num">{reads === undefined ? "–" : count(Number(reads))}</td>
      <td>{lastReadMs === undefined ? "–" : timestamp(lastReadMs)}</td>
      {onDrop && (
        <td class="num">
          <Button small label={`Drop index ${name}`} onClick={onDrop}>
            Drop
          </Button>
        </td>
      )}
    </tr>
  );
}

function DropDialog({ index: { name, sizeBytes }, onClose }: { index: Index; onClose(): void }) {
  const drop = async (): Promise<void> => {
    const { dropped } = await queryService.dropIndex({ name }, { timeoutMs: TIMEOUT_MS });
    toast(dropped ? `Dropped index ${name}` : "The index had already been dropped");
  };
  return (
    <ConfirmDialog title="Drop index" confirm="Drop" danger action={drop} onClose={onClose}>
      <p class="wrap">
        This drops the index <code>{name}</code>
        {sizeBytes !== undefined && ` of about ${bytes(sizeBytes)}`}, and keeps the documents.
        Unless another index fits, <strong>queries that sort with it will fail</strong>, and filters
        will scan. Queries that name it will also fail.
      </p>
      <CliHint command="index drop" argument={name} />
    </ConfirmDialog>
  );
}
