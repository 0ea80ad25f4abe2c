// The backups in the target.

import { Archive } from "lucide";
import { useState } from "preact/hooks";

import type { ListBackupsResponse, StoredBackup } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { bytes, count, timestamp, visible } from "../text.js";
import { Badge, Button, Card, Empty, Table } from "../ui/index.js";
import { RestoreDialog } from "./restore.js";

export function BackupList({ list, firstPage }: { list: ListBackupsResponse; firstPage: boolean }) {
  const [restoring, setRestoring] = useState<StoredBackup>();
  const latest = list.backups.find(
    ({ error, otherCluster }) => !error && otherCluster === restoring?.otherCluster,
  );
  if (list.backups.length === 0) {
    return (
      <Card>
        <Empty
          icon={Archive}
          title={list.total > 0 ? "No backups on this page" : "No backups yet"}
        />
      </Card>
    );
  }
  return (
    <>
      <Card title="Stored backups" description="Sizes include files that several backups share.">
        <Table
          label="Backups"
          heads={[
            "Name",
            "Started",
            "Type",
            { label: "Keys (about)", numeric: true },
            { label: "Size", numeric: true },
            { label: "Actions", hidden: true },
          ]}
        >
          {list.backups.map((backup) => (
            <tr key={backup.name}>
              <td class="mono wrap backup-name">{visible(backup.name)}</td>
              <td>{timestamp(1000 * backup.startedSeconds)}</td>
              {backup.error ? (
                <td class="wrap" colSpan={4}>
                  <Badge tone="bad">Unreadable</Badge> {backup.error}
                </td>
              ) : (
                <>
                  <td>
                    <Badges backup={backup} />
                  </td>
                  <td class="num">{count(Number(backup.keys))}</td>
                  <td class="num">{bytes(backup.bytes)}</td>

                  <td class="num">
                    <Button
                      small
                      label={`Restore ${backup.name}`}
                      onClick={() => setRestoring(backup)}
                    >
                      Restore…
                    </Button>
                  </td>
                </>
              )}
            </tr>
          ))}
        </Table>
      </Card>
      {restoring && (
        <RestoreDialog
          list={list}
          name={restoring.name}
          latest={firstPage && restoring.name === latest?.name}
          onClose={() => setRestoring(undefined)}
        />
      )}
    </>
  );
}

function Badges({ backup: { scheduled, consistent, otherCluster } }: { backup: StoredBackup }) {
  return (
    <div class="row">
      {scheduled !== undefined && <Badge>{scheduled ? "Scheduled" : "Manual"}</Badge>}
      {!consistent && (
        <Badge tone="warn" title="May contain part of a transaction">
          Inconsistent
        </Badge>
      )}
      {otherCluster && <Badge tone="info">Other cluster</Badge>}
    </div>
  );
}
