// Shows the index that a sort needs or that would avoid a scan, creates the index
// and follows its build.

import { useRef, useState } from "preact/hooks";

import type { Index } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { type KvError, queryService } from "../api.js";
import { Snippet } from "../backups/snippet.js";
import { sleep, TIMEOUT_MS } from "../browse/source.js";
import { useAction, usePolled } from "../load.js";
import { etcdMode } from "../notation.js";
import { visible } from "../text.js";
import { Button, Failure, Notice } from "../ui/index.js";
import { createCommand, type Definition, parseCommand } from "./definition.js";
import { BUILD_POLL_MS, BuildProgress } from "./progress.js";

/** Limits the rate of queries if a replica still lacks an index that its leader reports as ready. */
const RETRY_PAUSE_MS = 300;

/**
 * True if a sort only lacks an index that is building or can be created. If a limit prevents the
 * creation, the server's message explains what to drop.
 */
export function needsIndex({ code, metadata }: KvError): boolean {
  const { command, index, limit } = metadata;
  return code === "FAILED_PRECONDITION" && Boolean(index || (command && !limit));
}

interface NeededProps {
  readonly error: KvError;
  /** The sort fields. */
  readonly order: string;
  readonly admin: boolean;
  /** Runs the query again. */
  retry(): void;
}

export function IndexNeeded({ error, order, admin, retry }: NeededProps) {
  const { command = "", index } = error.metadata;
  const [created, setCreated] = useState("");
  const building = index || created;
  const definition = admin ? parseCommand(command) : undefined;
  // The server may qualify its advice, for example by naming an index that the new one replaces.
  const remark = /; create one \((.+?)\) with: kvstore /s.exec(error.message)?.[1];
  const follow = (name: string): void => {
    // The button disappears, so return the focus to the heading that started the sort.
    document.querySelector<HTMLElement>("[aria-sort] button")?.focus();
    setCreated(name);
  };
  const done = (): void => {
    setCreated("");
    retry();
  };
  return (
    <Notice tone={building ? "info" : "warn"}>
      <div class="stack index-needed">
        <p role="status">
          <strong>
            Sorting by <code>{visible(order)}</code>{" "}
            {building ? `starts when the index ${building} is built.` : "needs an index."}
          </strong>{" "}
          {!building &&
            (admin
              ? "Reads and writes continue while it is built."
              : "Ask an administrator to run this command.")}
        </p>
        {building ? <Build name={building} onDone={done} /> : <Command command={command} />}
        {!building && remark && <p class="wrap">Note: {visible(remark)}.</p>}
        {!building && definition && (
          <Create label="Create index and sort" definition={definition} onCreated={follow} />
        )}
      </div>
    </Notice>
  );
}

type AdviceProps = Pick<NeededProps, "admin" | "retry"> & { readonly command: string };

/** Offers the index that a plan advises. It starts collapsed, because the query works without it. */
export function IndexAdvice({ command, admin, retry }: AdviceProps) {
  const [building, setBuilding] = useState("");
  const summary = useRef<HTMLElement>(null);
  const definition = admin ? parseCommand(command) : undefined;

  const follow = (name: string): void => {
    summary.current?.focus();
    setBuilding(name);
  };
  const done = (): void => {
    setBuilding("");
    retry();
  };
  return (
    <details class="index-advice">
      <summary ref={summary}>An index would avoid this scan</summary>
      <div class="stack index-needed">
        {!admin && <p>Ask an administrator to run this command.</p>}
        <Command command={command} />
        {building && <Build name={building} onDone={done} />}
        {!building && definition && (
          <Create label="Create this index" definition={definition} onCreated={follow} />
        )}
      </div>
    </details>
  );
}

function Command({ command }: { command: string }) {
  const definition = etcdMode && parseCommand(command);
  return (
    <Snippet
      text={definition ? `kvstore ${createCommand(definition)}` : command}
      label="Copy the command that creates the index"
    />
  );
}

function Create(props: { label: string; definition: Definition; onCreated(name: string): void }) {
  const { run, busy, failure } = useAction(async () => {
    await queryService.createIndex(props.definition, { timeoutMs: TIMEOUT_MS });
    props.onCreated(props.definition.name);
  });
  return (
    <>
      <div class="row">
        <Button variant="primary" busy={busy} onClick={run}>
          {props.label}
        </Button>
      </div>
      <Failure error={failure} />
    </>
  );
}

/** Calls `onDone` when the index is ready, or has been dropped. */
function Build({ name, onDone }: { name: string; onDone(): void }) {
  const { value, failure } = usePolled<Index | undefined>(
    async (signal, show) => {
      const { indexes } = await queryService.listIndexes({}, { signal, timeoutMs: TIMEOUT_MS });
      const index = indexes.find((other) => other.name === name);
      show(index);

      if (index === undefined || index.ready) {
        await sleep(RETRY_PAUSE_MS);
        signal.throwIfAborted();
        onDone();
      }
      return index;
    },
    BUILD_POLL_MS,
    [name],
  );
  return (
    <>
      {value && <BuildProgress index={value} />}
      <Failure error={failure} />
    </>
  );
}
