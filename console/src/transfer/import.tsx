// Imports a file in the format of an export.

import { FileUp } from "lucide";
import { useState } from "preact/hooks";

import { kv } from "../api.js";
import { useLoaded } from "../load.js";
import { bytes, count, quoted, several, visible, visibleKey } from "../text.js";
import { Button, CliHint, Icon, Loading, Notice } from "../ui/index.js";
import { runJob } from "./batches.js";
import type { Problem } from "./parse.js";
import { type Destination, importJob, PROBLEMS_MAX, planImport } from "./plan.js";
import { ErrorText, KeySample, Report } from "./summary.js";
import { type Task, TaskDialog } from "./task.js";

interface ImportProps {
  readonly destination: Destination;
  readonly onChange: () => void;
  readonly onClose: () => void;
}

export function ImportDialog({ destination, onChange, onClose }: ImportProps) {
  const [file, setFile] = useState<File | undefined>(undefined);
  const [overwrite, setOverwrite] = useState(false);
  const [checked, setChecked] = useState(0);
  const {
    value: plan,
    failure,
    again,
  } = useLoaded(
    async (signal) => file && planImport(kv, file, destination, signal, setChecked),
    [file],
  );
  const valid = plan?.problems.length === 0 ? plan : undefined;
  const { entries = [], existing = 0, leased = 0 } = valid ?? {};
  const writes = entries.length - (overwrite ? 0 : existing);

  const choose = (chosen: File): void => {
    setFile(chosen);
    setOverwrite(false);
    setChecked(0);
  };
  const leftOut = leased > 0 && (
    <Notice tone="warn">
      Left out: {several(leased, "leased key")}, because leases cannot be imported. To give such
      keys a TTL, use <code>kvstore batch --lease-ttl</code>.
    </Notice>
  );
  const task: Task = async (signal, progress) => (
    <>
      <Report
        outcome={
          await runJob(kv, importJob(entries, overwrite), signal, progress).finally(onChange)
        }
        verb="Imported"
        skipReason="already existed"
        locate={(index) =>
          `${visibleKey(entries[index]?.key ?? "")} (line ${entries[index]?.line})`
        }
      />
      {leftOut}
    </>
  );

  return (
    <TaskDialog
      title="Import keys"
      confirm={writes > 0 ? `Import ${several(writes, "key")}` : "Import"}
      danger={overwrite}
      ready={writes > 0}
      total={entries.length}
      task={task}
      onClose={onClose}
    >
      <FilePicker file={file} onChoose={choose} />
      {!file && (
        <div class="field">
          <small>An export, or entries like this one as NDJSON or a JSON array:</small>
          <code class="transfer-sample">
            {visible(
              `{"key": ${JSON.stringify(`${destination.prefix}42`)}, "value": {"name": "Ada"}}`,
            )}
          </code>
        </div>
      )}
      {file && !plan && !failure && (
        <Loading label={checked > 0 ? `Checking keys: ${count(checked)}` : "Checking the file"} />
      )}
      {failure && (
        <Notice
          tone="bad"
          actions={
            <Button small onClick={again}>
              Retry
            </Button>
          }
        >
          <p>
            <strong>The check failed. Nothing was imported.</strong>
          </p>
          <ErrorText error={failure} />
        </Notice>
      )}
      {plan && !valid && <Problems problems={plan.problems} />}
      {entries.length > 0 && (
        <>
          <p role="status">
            <strong>{several(entries.length, "key")}:</strong> {count(entries.length - existing)}{" "}
            new, {count(existing)} existing
          </p>
          <KeySample items={entries} />
        </>
      )}
      {leftOut}
      {existing > 0 && (
        <fieldset class="field" aria-label="Existing keys">
          {[false, true].map((choice) => (
            <label key={String(choice)} class="check">
              <input
                type="radio"
                name="existing"
                checked={overwrite === choice}
                onChange={() => setOverwrite(choice)}
              />
              {choice ? "Overwrite existing keys and their TTLs" : "Skip existing keys"}
            </label>
          ))}
        </fieldset>
      )}
      {/* The CLI always overwrites, so it has no equivalent for skipping. */}
      {file && writes > 0 && writes === entries.length && leased === 0 && (
        <CliHint command={`batch ${quoted(file.name.replace(/^-/, "./-"))}`} />
      )}
    </TaskDialog>
  );
}

/** The transparent input covers the whole area, so the browser handles clicks and dropped files. */
function FilePicker({
  file,
  onChoose,
}: {
  file: File | undefined;
  onChoose: (file: File) => void;
}) {
  return (
    <label class="transfer-file">
      <Icon icon={FileUp} size={20} />
      <strong>{file ? visible(file.name) : "Choose a file"}</strong>
      <small>{file ? `${bytes(file.size)} · Choose another file` : "or drop it here"}</small>
      <input
        type="file"
        title=""
        onChange={({ currentTarget: input }) => {
          const chosen = input.files?.[0];
          // Otherwise, choosing the same file after correcting it would fire no event.
          input.value = "";
          if (chosen) {
            onChoose(chosen);
          }
        }}
      />
    </label>
  );
}

function Problems({ problems }: { problems: readonly Problem[] }) {
  return (
    <>
      <Notice tone="bad">
        <strong>
          Found {problems.length === PROBLEMS_MAX && "at least "}
          {several(problems.length, "problem")}.
        </strong>{" "}
        Nothing was imported.
      </Notice>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a list that scrolls needs the focus. */}
      <ul class="transfer-problems" aria-label="Problems" tabIndex={0}>
        {problems.map(({ line, message }, index) => (
          <li key={index}>
            {line && <strong>Line {line}: </strong>}
            {visible(message)}
          </li>
        ))}
      </ul>
    </>
  );
}
