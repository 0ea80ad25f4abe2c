// Builds the command that restores a backup. Only the CLI can restore, because it reads the target.

import { useState } from "preact/hooks";

import type { ListBackupsResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { quoted, timestamp } from "../text.js";
import { Button, Dialog, Field, Tabs } from "../ui/index.js";
import { Snippet } from "./snippet.js";

const SCOPES = [
  { id: "cluster", label: "Whole cluster" },
  { id: "prefix", label: "One prefix" },
];

/** Returns the command that restores the last restore point at or before `timeMs`. */
export function restoreAtCommand(
  { target, encrypted }: Pick<ListBackupsResponse, "target" | "encrypted">,
  timeMs: bigint,
  ...options: string[]
): string {
  return [
    `kvstore backup restore ${quoted(target || "TARGET")}`,
    `--at=${timestamp(timeMs)}`,
    ...(encrypted ? ["--key-file=KEY_FILE"] : []),
    ...options,
  ].join(" \\\n  ");
}

interface RestoreProps {
  readonly name: string;
  readonly target: string;
  readonly encrypted: boolean;
  readonly onClose: () => void;
}

export function RestoreDialog({ name, target, encrypted, onClose }: RestoreProps) {
  const [scope, setScope] = useState("cluster");
  const [prefix, setPrefix] = useState("");
  const words = [
    `kvstore backup restore ${quoted(target)}`,
    `--name=${quoted(name)}`,
    encrypted && "--key-file=KEY_FILE",
    scope === "cluster" && "--with=users,schedule",
    scope === "cluster" ? "--endpoint=NEW_NODE:9090" : `--prefix=${quoted(prefix || "PREFIX")}`,
  ];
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
      <Snippet text={words.filter(Boolean).join(" \\\n  ")} label="Copy the restore command" />
      <small>Run it on a machine that can read the target{encrypted && " and the key file"}.</small>
    </Dialog>
  );
}
