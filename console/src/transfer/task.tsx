// The dialog of a long action, such as an import or a purge: confirmation, progress and result.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { errorOf, type KvError } from "../api.js";
import { useNavigationGuard } from "../route.js";
import { count } from "../text.js";
import { Button, Dialog, Meter, Notice } from "../ui/index.js";
import { ErrorText } from "./summary.js";

type Phase =
  | { readonly name: "confirm"; readonly failure?: KvError }
  | { readonly name: "running" | "stopping" }
  | { readonly name: "ended"; readonly report: ComponentChildren };

/** Runs a transfer, and returns the report to display. */
export type Task = (
  signal: AbortSignal,
  progress: (keys: number) => void,
) => Promise<ComponentChildren>;

interface TaskProps {
  readonly title: string;
  readonly confirm: string;
  readonly danger?: boolean;
  readonly ready: boolean;
  readonly total: number;
  /** What `total` and the progress count. Defaults to "keys". */
  readonly unit?: string;
  readonly task: Task;
  readonly onClose: () => void;
  readonly children: ComponentChildren;
}

export function TaskDialog(props: TaskProps) {
  const { title, confirm, danger, ready, total, unit = "keys", task, onClose, children } = props;
  const [phase, setPhase] = useState<Phase>({ name: "confirm" });
  const [finished, setFinished] = useState(0);
  const controller = useRef<AbortController | undefined>(undefined);
  const status = useRef<HTMLDivElement>(null);
  const busy = phase.name === "running" || phase.name === "stopping";
  useNavigationGuard(busy, `"${title}" is still running. Leave this page?`);
  useLayoutEffect(() => () => controller.current?.abort(), []);
  // Each phase removes the control that had the focus.
  useLayoutEffect(() => status.current?.focus(), [phase]);

  const start = async (): Promise<void> => {
    controller.current = new AbortController();
    setFinished(0);
    setPhase({ name: "running" });
    try {
      setPhase({ name: "ended", report: await task(controller.current.signal, setFinished) });
    } catch (thrown) {
      setPhase({ name: "confirm", failure: errorOf(thrown) });
    }
  };
  const stop = (): void => {
    controller.current?.abort();
    setPhase({ name: "stopping" });
  };

  return (
    <Dialog
      title={title}
      onClose={busy ? undefined : onClose}
      onSubmit={phase.name === "confirm" && ready ? start : undefined}
      actions={
        // The confirm button keeps its place, so that a double click does not hit Stop.
        phase.name === "ended" ? (
          <Button variant="primary" onClick={onClose}>
            Close
          </Button>
        ) : (
          <>
            <Button busy={phase.name === "stopping"} onClick={busy ? stop : onClose}>
              {busy ? "Stop" : "Cancel"}
            </Button>
            <Button type="submit" variant={danger ? "danger" : "primary"} disabled={busy || !ready}>
              {confirm}
            </Button>
          </>
        )
      }
    >
      {phase.name === "confirm" ? (
        <>
          {children}
          {phase.failure && (
            <Notice tone="bad">
              <ErrorText error={phase.failure} />
            </Notice>
          )}
        </>
      ) : (
        <div
          ref={status}
          class="stack transfer-status"
          tabIndex={-1}
          role="status"
          aria-busy={busy}
        >
          {phase.name === "ended" ? (
            phase.report
          ) : (
            <>
              <Meter label="Progress" value={finished} max={total} />
              <p class="muted">
                {count(finished)} of {count(Math.max(total, finished))} {unit}
                {phase.name === "stopping" && ". Stopping after the current batch…"}
              </p>
            </>
          )}
        </div>
      )}
    </Dialog>
  );
}
