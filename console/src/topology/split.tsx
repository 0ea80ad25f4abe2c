// The countdown to the automatic split, and its postponement.

import { useState } from "preact/hooks";

import type { PendingSplit } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { count, seconds, span, spanArgument, timestamp } from "../text.js";
import {
  Button,
  CliHint,
  ConfirmDialog,
  Field,
  Notice,
  type PageProps,
  toast,
} from "../ui/index.js";
import { CALL } from "./parts.js";
import { Effects, Prediction, sentence, usePrediction } from "./prediction.js";

const POSTPONE_MAX_SECONDS = 366 * 86_400;

function headline({ shards, remainingSeconds, postponed }: PendingSplit): string {
  const subject = `The automatic split${shards > 0 ? ` into ${count(shards)} shards` : ""}`;
  if (remainingSeconds === undefined) {
    return `${subject} is ${postponed ? "postponed" : "pending"}.`;
  }
  const when = remainingSeconds < 1 ? "is about to begin" : `begins in ${span(remainingSeconds)}`;
  return `${subject} ${postponed ? "was postponed, and " : ""}${when}.`;
}

/** Renders nothing unless an automatic split is pending. */
export function SplitCountdown({ view, session }: Pick<PageProps, "view" | "session">) {
  const [open, setOpen] = useState(false);
  const split = view.cluster?.pendingSplit;
  return (
    <>
      {split && (
        <Notice
          tone={split.postponed ? "info" : "warn"}
          actions={
            session.admin && (
              <Button small onClick={() => setOpen(true)}>
                Review or postpone…
              </Button>
            )
          }
        >
          <p>
            <strong>{headline(split)}</strong>
            {split.reason && ` ${sentence(split.reason)}`}
          </p>
          {split.waitingFor && <p>{sentence(split.waitingFor)}</p>}
          <Effects effects={split.effects} />
        </Notice>
      )}
      {open && session.admin && (
        <PostponeDialog split={split} onSaved={view.again} onClose={() => setOpen(false)} />
      )}
    </>
  );
}

interface PostponeProps {
  /** Undefined if the split began, or is no longer planned, while the dialog was open. */
  readonly split: PendingSplit | undefined;
  readonly onSaved: () => void;
  readonly onClose: () => void;
}

function PostponeDialog({ split, onSaved, onClose }: PostponeProps) {
  const [text, setText] = useState("24h");
  const delay = seconds(text) ?? -1;
  const valid = delay >= 0 && delay <= POSTPONE_MAX_SECONDS;
  const dryRun = usePrediction(split?.shards ?? 0, split?.keyGroups);
  const postpone = async (): Promise<void> => {
    const until = Number((await maintenance.postponeSplit({ seconds: delay }, CALL)).untilMs);
    toast(until > 0 ? `Split postponed until ${timestamp(until)}` : "Postponement removed");
    onSaved();
  };
  return (
    <ConfirmDialog
      title="Postpone the split"
      confirm={delay === 0 ? "Remove postponement" : "Postpone"}
      danger={delay === 0}
      disabled={!valid}
      action={postpone}
      onClose={onClose}
    >
      <p>{split ? headline(split) : "No automatic split is pending any more."}</p>
      <Field
        label="Postpone for"
        hint="Counted from now. This replaces an earlier postponement, and 0 removes it."
        error={!valid && "Enter a duration of at most 366d, such as 24h."}
      >
        <input value={text} onInput={(event) => setText(event.currentTarget.value)} />
      </Field>
      {split && <Prediction label="Predict shard sizes" {...dryRun} />}
      {valid && <CliHint command="cluster split --postpone" argument={spanArgument(delay)} />}
    </ConfirmDialog>
  );
}
