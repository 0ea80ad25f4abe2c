// Exports keys to a file. The download starts only after the last key has been read.

import { useState } from "preact/hooks";
import { errorOf, kv } from "../api.js";
import { PATH_HELP, pointerOf } from "../browse/fields.js";
import { pointersOf } from "../browse/params.js";
import { download } from "../download.js";
import { fieldName } from "../indexes/definition.js";
import { parsePaths } from "../indexes/expression.js";
import { useLoaded } from "../load.js";
import { keyCommand, keyText } from "../notation.js";
import { bytes, count, quoted, several } from "../text.js";
import { CliHint, Failure, Field, Loading, Notice } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { csvBuilder, ndjsonBuilder } from "./builders.js";
import { BYTES_MAX, KEYS_MAX } from "./limits.js";
import { cliOptions, countKeys, exportKeys, type Selection } from "./selection.js";
import { ErrorText, Scope } from "./summary.js";
import { type Task, TaskDialog } from "./task.js";

const TOO_LARGE = `The console exports at most ${count(KEYS_MAX)} keys and ${bytes(BYTES_MAX)}. Use the command below.`;

function fileName({ prefix, filter }: Selection, extension: string): string {
  const words = keyText(prefix)
    .slice(0, 60)
    .match(/[\p{L}\p{N}]+/gu) ?? ["kvstore"];
  return `${words.join("-")}${filter.length > 0 ? "-filtered" : ""}.${extension}`;
}

export function ExportDialog({
  selection,
  columns,
  onClose,
}: {
  selection: Selection;
  /** The table's chosen columns, which are the initial fields of CSV. */
  columns: readonly string[];
  onClose: () => void;
}) {
  const [snapshot, setSnapshot] = useState(true);
  const [format, setFormat] = useState("ndjson");
  const [fieldsText, setFields] = useState(() => pointersOf(columns).map(fieldName).join(", "));
  const isCsv = format === "csv";
  const fields = isCsv ? parsePaths(fieldsText) : [];
  const {
    value: counted,
    failure,
    again,
  } = useLoaded((signal) => countKeys(kv, selection, signal));
  const total = counted ?? 0;
  const tooMany = total > KEYS_MAX;
  const name = fileName(selection, format);
  const words = [
    keyCommand("scan"),
    ...cliOptions(selection),
    fields?.length && `--fields=${quoted(fields.map(pointerOf).map(fieldName).join(","))}`,
    isCsv && "--output=csv",
    snapshot && "--consistency=snapshot",
    `>${name}`,
  ];
  const hint = <CliHint command={words.filter(Boolean).join(" ")} />;

  const task: Task = async (signal, progress) => {
    const consistency = snapshot ? "snapshot" : "linearizable";
    const builder = isCsv ? csvBuilder(fields ?? []) : ndjsonBuilder();
    const result = await exportKeys(kv, selection, consistency, signal, progress, builder).catch(
      errorOf,
    );
    if (signal.aborted) {
      return (
        <Notice tone="warn">
          <strong>Stopped. No file was saved.</strong>
        </Notice>
      );
    }
    if (result === "too large" || result instanceof Error) {
      return (
        <>
          <Notice tone="bad">
            <p>
              <strong>Failed. No file was saved.</strong>
            </p>
            {result === "too large" ? <p>{TOO_LARGE}</p> : <ErrorText error={result} />}
          </Notice>
          {hint}
        </>
      );
    }
    download(result.file, name);
    return (
      <Notice tone="good">
        <p>
          <strong>Exported {several(result.keys, "key")}</strong> to <code>{name}</code> (
          {bytes(result.file.size)}).
        </p>
        <p>The file is {snapshot ? "a" : "not a"} point-in-time snapshot.</p>
        {result.leased > 0 && (
          <p>It includes {several(result.leased, "leased key")}, but no leases.</p>
        )}
      </Notice>
    );
  };

  return (
    <TaskDialog
      title={selection.filter.length > 0 ? "Export matching keys" : "Export keys"}
      confirm={total > 0 && !tooMany ? `Export ${several(total, "key")}` : "Export"}
      ready={total > 0 && !tooMany && fields !== undefined}
      total={total}
      task={task}
      onClose={onClose}
    >
      <Failure error={failure} retry={again} />
      {counted === undefined && !failure && <Loading label="Counting keys" />}
      {counted !== undefined && <Scope {...selection} keys={count(total)} />}
      <Field label="Format">
        <select value={format} onChange={({ currentTarget }) => setFormat(currentTarget.value)}>
          <option value="ndjson">NDJSON, an exact copy</option>
          <option value="csv">CSV, for spreadsheets</option>
        </select>
      </Field>
      {isCsv && (
        <Input
          label="Fields"
          hint="Such as name, address.city. Leave this empty for all top-level members."
          error={!fields && PATH_HELP}
          value={fieldsText}
          onChange={setFields}
        />
      )}
      <div class="field">
        <label class="check">
          <input type="checkbox" checked={snapshot} onChange={() => setSnapshot(!snapshot)} />
          Point-in-time snapshot
        </label>
        <small>
          {snapshot
            ? "May pause writes for a few milliseconds."
            : "Writes during the export may or may not be included."}
        </small>
      </div>
      {tooMany && <Notice tone="warn">{TOO_LARGE}</Notice>}
      {hint}
    </TaskDialog>
  );
}
