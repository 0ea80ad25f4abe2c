// Deletes a key's past versions, for example after a password has leaked into one.

import { useState } from "preact/hooks";

import { several, visibleKey } from "../text.js";
import { CliHint, ConfirmDialog, toast } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { withdrawUndo } from "./undo-offer.js";
import { historyClient, noteHistoryEdit } from "./versions.js";

/** Without `name`, the user enters the key. */
export function PurgeDialog({ name, onClose }: { name?: string; onClose(): void }) {
  const [key, setKey] = useState(name ?? "");
  const purge = async (): Promise<void> => {
    const purged = await historyClient.purgeHistory(key);
    toast(
      purged ? `Purged ${several(purged, "version")}` : "The key had no past versions",
      purged ? "good" : "info",
    );
    withdrawUndo();
    noteHistoryEdit();
  };
  return (
    <ConfirmDialog
      danger
      title="Purge the key's history?"
      confirm="Purge"
      disabled={!key}
      action={purge}
      onClose={onClose}
    >
      {!name && <Input label="Key" value={key} onChange={setKey} />}
      <p class="wrap">
        This deletes all past versions and comments of{" "}
        {name ? <code>{visibleKey(name)}</code> : "the key"}, so it can no longer be rolled back.
      </p>
      <p>
        The current value stays, and existing backups keep their copies. Replace a leaked secret
        first.
      </p>
      {key && <CliHint command="history purge" argument={key} />}
    </ConfirmDialog>
  );
}
