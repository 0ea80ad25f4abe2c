// Builds the command that restores a backup. Only the CLI can restore, because it reads the target.

import { useState } from "preact/hooks";

import type { ListBackupsResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { prefixOption } from "../events/scope.js";
import { quoted } from "../text.js";
import { Button, Dialog, Field, Notice, Tabs } from "../ui/index.js";
import { Snippet } from "./snippet.js";

const SCOPES = [
  { id: "cluster", label: "Whole cluster" },
  { id: "prefix", label: "One prefix" },
];

/** The options that replace a lost cluster. */
export const WHOLE_CLUSTER = ["--with=users,schedule", "--endpoint=NEW_NODE:9090"];

/** The command always names its `source`, so that the user sees which option to change. */
export function restoreCommand(
  { target, encrypted }: Pick<ListBackupsResponse, "target" | "encrypted">,
  source: "--newest" | `--name=${string}` | `--at=${string}`,
  ...options: string[]
): string {
  return [
    `kvstore backup restore ${quoted(target || "TARGET")}`,
    source,
    ...(encrypted ? ["--key-file=KEY_FILE"] : []),
    ...options,
  ].join(" \\\n  ");
}

/** Explains `--cluster` if the target is shared. The API does not return the clusters' ids. */
export function ClusterHint({ list }: { list: ListBackupsResponse }) {
  return list.backups.some(({ otherCluster }) => otherCluster) ? (
    <small>
      If the target has backups of several clusters, add{" "}
      <code class="backup-option">--cluster</code> with an id from <code>kvstore backup list</code>.
    </small>
  ) : null;
}

interface RestoreProps {
  readonly list: ListBackupsResponse;
  readonly name: string;
  /** False if the user chose this backup over a newer one. */
  readonly latest: boolean;
  readonly onClose: () => void;
}

export function RestoreDialog({ list, name, latest, onClose }: RestoreProps) {
  const [scope, setScope] = useState("cluster");
  const [prefix, setPrefix] = useState("");
  const [newest, setNewest] = useState(latest);
  const options = scope === "cluster" ? WHOLE_CLUSTER : [prefixOption(prefix || "PREFIX")];
  const command = restoreCommand(list, newest ? "--newest" : `--name=${quoted(name)}`, ...options);
  return (
    <Dialog
      title={`Restore ${name}`}
      onClose={onClose}
      actions={<Button onClick={onClose}>Close</Button>}
    >
      <Tabs label="What to restore" tabs={SCOPES} current={scope} onSelect={setScope} />
      {scope === "cluster" ? (
        <p>Start a new, empty cluster, and use one of its nodes as the endpoint.</p>
      ) : (
        <Field
          label="Prefix"
          hint={
            <>
              If keys exist there, add <code>--existing=keep</code> or{" "}
              <code>--existing=replace</code>.
            </>
          }
        >
          <input
            autocapitalize="off"
            spellcheck={false}
            value={prefix}
            onInput={(event) => setPrefix(event.currentTarget.value)}
          />
        </Field>
      )}
      <label class="check">
        <input type="checkbox" checked={newest} onChange={() => setNewest(!newest)} />
        Use the newest data, including later backups and restore points
      </label>
      {!newest && <Notice tone="warn">Writes made after this backup are not restored.</Notice>}
      {newest && scope === "prefix" && (
        <Notice>
          The newest data may already include a mistaken delete or overwrite. To undo one, clear the
          checkbox, or use Undo on the Events page.
        </Notice>
      )}
      <Snippet text={command} label="Copy the restore command" />
      {newest && <ClusterHint list={list} />}
      <small>
        Run it on a machine that can read the target{list.encrypted && " and the key file"}.
      </small>
    </Dialog>
  );
}
