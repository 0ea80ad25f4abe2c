// Deletes the past versions of a key or a prefix, to remove a leaked secret or to free a tenant.

import { useState } from "preact/hooks";

import { errorOf, historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { usePreview } from "../load.js";
import { prefixOption, several, visibleKey } from "../text.js";
import { ErrorText } from "../transfer/summary.js";
import { type Task, TaskDialog } from "../transfer/task.js";
import { Button, CliHint, Failure, Loading, Notice, Tabs } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { AllKeysChoice } from "../ui/keys-choice.js";
import { overlaps, policyOf, useCatalog } from "./coverage.js";
import { Loss, useLoss } from "./loss.js";
import { type PurgeOutcome, purgePages } from "./paging.js";
import { withdrawUndo } from "./undo-offer.js";
import { noteHistoryEdit } from "./versions.js";

const KINDS = [
  { id: "key", label: "One key" },
  { id: "prefix", label: "A prefix" },
];

interface PurgeProps {
  /** The key. Without it and without `prefix`, the user enters either. */
  readonly name?: string;
  readonly prefix?: string;
  onClose(): void;
}

export function PurgeDialog({ name, prefix, onClose }: PurgeProps) {
  const { value: catalog, failure, again } = useCatalog();
  const editable = name === undefined && prefix === undefined;
  const [byPrefix, setByPrefix] = useState(prefix !== undefined);
  const [text, setText] = useState(name ?? prefix ?? "");
  const [all, setAll] = useState(false);
  const [typed, setTyped] = useState("");
  const [started, setStarted] = useState(false);

  const target = byPrefix ? { prefix: text } : { key: text };
  const chosen = catalog !== undefined && (text !== "" || (byPrefix && all));
  const covered = byPrefix ? overlaps(catalog, text) : policyOf(catalog, text) !== undefined;

  // The server reports success for a key without history, which may be a mistaken prefix.
  const recorded = usePreview(chosen && covered && !byPrefix && text, hasHistory);
  const empty = chosen && (!covered || recorded.value === false);
  const possible = chosen && covered && (byPrefix || recorded.value === true);
  const loss = useLoss(possible && target);

  // A key's page remounts its timeline after an edit, which would remove this dialog and its report.
  const close = (): void => {
    onClose();
    if (started) {
      noteHistoryEdit();
    }
  };
  const task: Task = async (signal, progress) => {
    setStarted(true);
    // The call does not get the signal, because an aborted write has an unknown outcome.
    const purgePage = (pageToken: string) =>
      historyService
        .purgeHistory({ ...target, pageToken }, { timeoutMs: TIMEOUT_MS })
        .catch((thrown) => Promise.reject(errorOf(thrown)));
    const outcome = await purgePages(purgePage, signal, progress);
    withdrawUndo();
    return <PurgeReport {...outcome} />;
  };
  return (
    <TaskDialog
      danger
      title="Purge history"
      confirm="Purge"
      ready={possible && !loss.pending && (!byPrefix || typed.trim() === "purge")}
      total={loss.value?.versions ?? 0}
      unit="versions"
      task={task}
      onClose={close}
    >
      {editable && (
        <>
          <Tabs
            label="What to purge"
            tabs={KINDS}
            current={byPrefix ? "prefix" : "key"}
            onSelect={(kind) => setByPrefix(kind === "prefix")}
          />
          <Input
            label={byPrefix ? "Key prefix" : "Key"}
            hint={text.includes("*") && "Here, * matches only an asterisk."}
            value={text}
            onChange={setText}
          />
        </>
      )}
      {byPrefix && text === "" && <AllKeysChoice checked={all} onChange={setAll} />}
      <p class="wrap">
        A purge deletes all past versions and comments of{" "}
        {byPrefix ? `all keys${text && " that start with "}` : !text && "the key"}
        {text && <code>{visibleKey(text)}</code>}, which prevents a rollback. A deleted key can no
        longer be restored.
      </p>
      <p>
        Current values stay, and existing backups keep their copies. Replace a leaked secret first.
      </p>
      {!catalog && <Failure error={failure} retry={again} />}
      <Failure error={recorded.failure} retry={recorded.again} />
      {((!catalog && !failure) || recorded.pending) && <Loading />}
      {empty && byPrefix && <Notice tone="bad">No history policy covers these keys.</Notice>}
      {empty && !byPrefix && (
        <NoHistory
          onWiden={editable && overlaps(catalog, text) && ((): void => setByPrefix(true))}
        />
      )}
      <Loss {...loss} />
      {possible && byPrefix && (
        <Input label="Type purge to confirm" value={typed} onChange={setTyped} />
      )}
      {possible &&
        (byPrefix ? (
          <CliHint command={`history purge ${prefixOption(text)}`} />
        ) : (
          <CliHint command={`history purge${text.startsWith("-") ? " --" : ""}`} argument={text} />
        ))}
    </TaskDialog>
  );
}

async function hasHistory(key: string, signal: AbortSignal): Promise<boolean> {
  const { versions } = await historyService.listVersions(
    { key, limit: 1, omitValues: true },
    { signal, timeoutMs: TIMEOUT_MS },
  );
  return versions.length > 0;
}

function NoHistory({ onWiden }: { onWiden: (() => void) | false }) {
  return (
    <Notice
      tone="bad"
      actions={
        onWiden && (
          <Button small onClick={onWiden}>
            Use as a prefix
          </Button>
        )
      }
    >
      No key with exactly this name has a history.
    </Notice>
  );
}

function PurgeReport({ purged, complete, failure }: PurgeOutcome) {
  const amount = several(purged, "past version");
  if (complete) {
    return purged > 0 ? (
      <Notice tone="good">Purged {amount}.</Notice>
    ) : (
      <Notice>There were no past versions to purge.</Notice>
    );
  }
  return (
    <Notice tone={failure ? "bad" : "warn"}>
      <p>
        <strong>
          The purge {failure ? "failed" : "stopped"} after {amount}.
        </strong>{" "}
        Run it again to delete the rest.
      </p>
      {failure && <ErrorText error={failure} />}
    </Notice>
  );
}
