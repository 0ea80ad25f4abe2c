// Deletes exactly the keys that the user confirmed, each only if its version is unchanged.
// DeleteRange is not used, because it has no filter, no progress and no count after a failure.

import { useState } from "preact/hooks";
import { kv } from "../api.js";
import { Recovery, useCatalog } from "../key-history/coverage.js";
import { useLoaded } from "../load.js";
import { keyCommand } from "../notation.js";
import { count, several, visibleKey } from "../text.js";
import { CliHint, Failure, Field, Loading, Notice } from "../ui/index.js";
import { type Job, runJob } from "./batches.js";
import { cliOptions, type ListedKey, listKeys, type Selection } from "./selection.js";
import { KeySample, Report, Scope } from "./summary.js";
import { type Task, TaskDialog } from "./task.js";

/** Deleting at least this many keys needs a typed confirmation. */
const TYPED_KEYS = 100;

interface DeleteProps {
  readonly selection: Selection;
  readonly onChange: () => void;
  readonly onClose: () => void;
}

export function DeleteDialog({ selection, onChange, onClose }: DeleteProps) {
  const [counted, setCounted] = useState(0);
  const [typed, setTyped] = useState("");
  const {
    value: list,
    failure,
    again,
  } = useLoaded((signal) => listKeys(kv, selection, signal, setCounted));
  const { value: catalog } = useCatalog();
  const keys = list?.complete ? list.keys : [];
  const filtered = selection.filter.length > 0;
  const everything = selection.prefix === "" && !filtered;
  const phrase = everything
    ? "delete everything"
    : keys.length >= TYPED_KEYS && `delete ${keys.length}`;

  const task: Task = async (signal, progress) => {
    const job: Job<ListedKey> = {
      items: keys,
      size: ({ key }) => key.length,
      condition: ({ key, version }) => ({ key, version }),
      operation: ({ key }) => ({ delete: key }),
    };
    return (
      <Report
        outcome={await runJob(kv, job, signal, progress).finally(onChange)}
        verb="Deleted"
        skipReason="changed or disappeared after the count"
        locate={(index) => visibleKey(keys[index]?.key ?? "")}
      />
    );
  };

  return (
    <TaskDialog
      title={everything ? "Delete all keys" : filtered ? "Delete matching keys" : "Delete keys"}
      confirm={keys.length > 0 ? `Delete ${several(keys.length, "key")}` : "Delete"}
      danger
      ready={keys.length > 0 && (!phrase || typed.trim() === phrase)}
      total={keys.length}
      task={task}
      onClose={onClose}
    >
      <Failure error={failure} retry={again} />
      {!list && !failure && <Loading label={`Counting keys: ${count(counted)}`} />}
      {list && (
        <Scope
          {...selection}
          keys={`${list.complete ? "" : "More than "}${count(list.keys.length)}`}
        />
      )}
      {list?.complete === false && (
        <Notice tone="warn">
          That is too many for the console. Choose a longer prefix, or{" "}
          {filtered ? "narrow the filter" : "use the command below"}.
        </Notice>
      )}
      {list && keys.length > 0 && (
        <>
          <KeySample items={keys} />
          <Notice tone="warn">
            <p>
              <Recovery catalog={catalog} name={selection.prefix} isPrefix /> Keys written after
              this count are kept.
            </p>
            {list.leased > 0 && (
              <p>
                Includes {several(list.leased, "leased key")}. Deleting a lock does not stop its
                holder.
              </p>
            )}
          </Notice>
          {phrase && (
            <Field label={`Type "${phrase}" to confirm`}>
              <input
                autocomplete="off"
                autocapitalize="off"
                spellcheck={false}
                value={typed}
                onInput={(event) => setTyped(event.currentTarget.value)}
              />
            </Field>
          )}
        </>
      )}
      {/* `kvstore delete` has no filter, so it would delete more than this dialog does. */}
      {list && !filtered && (
        <CliHint command={keyCommand(`delete ${cliOptions(selection)[0] ?? "--all"}`)} />
      )}
    </TaskDialog>
  );
}
