// The countdown to the automatic split, its postponement and the predicted shard sizes.

import { useState } from "preact/hooks";

import type { PendingSplit, PredictSplitResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { useAction } from "../load.js";
import { bytes, count, seconds, span, spanArgument, timestamp } from "../text.js";
import {
  Button,
  CliHint,
  ConfirmDialog,
  Failure,
  Field,
  Meter,
  Notice,
  type PageProps,
  Table,
  toast,
} from "../ui/index.js";
import { CALL } from "./parts.js";

const POSTPONE_MAX_SECONDS = 366 * 86_400;
const PREDICT_TIMEOUT_MS = 120_000;

const sentence = (clause: string): string => `${clause.charAt(0).toUpperCase()}${clause.slice(1)}.`;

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
            {/* The effects say this too, but are empty while the nodes' settings disagree. */}
            {split.effects.length === 0 && " The split cannot be undone."}
          </p>
          {split.waitingFor && <p>{sentence(split.waitingFor)}</p>}
          {split.effects.length > 0 && (
            <ul class="split-effects">
              {split.effects.map((effect) => (
                <li key={effect}>{sentence(effect)}</li>
              ))}
            </ul>
          )}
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
      {split && <Prediction split={split} />}
      {valid && <CliHint command="cluster split --postpone" argument={spanArgument(delay)} />}
    </ConfirmDialog>
  );
}

/** Predicts only on request, because the node scans the keys. */
function Prediction({ split: { shards, keyGroups } }: { split: PendingSplit }) {
  const [prediction, setPrediction] = useState<PredictSplitResponse>();
  const { run, busy, failure } = useAction(async () => {
    const layout = { ...(shards > 0 && { shards }), ...(keyGroups && { keyGroups }) };
    setPrediction(await maintenance.predictSplit(layout, { timeoutMs: PREDICT_TIMEOUT_MS }));
  });
  return (
    <>
      <div class="row">
        <Button busy={busy} onClick={run}>
          Predict shard sizes
        </Button>
        <small>Scans the stored keys.</small>
      </div>
      <Failure error={failure} />
      {prediction?.warning && <Notice tone="warn">{sentence(prediction.warning)}</Notice>}
      {prediction?.exact === false && (
        <small>These are estimates, because the cluster has too many keys to read them all.</small>
      )}
      {prediction && <ShardSizes prediction={prediction} />}
    </>
  );
}

function ShardSizes({ prediction: { shards } }: { prediction: PredictSplitResponse }) {
  const total = shards.reduce((sum, shard) => sum + Number(shard.bytes), 0);
  return (
    <Table
      label="Predicted shard sizes"
      class="split-sizes"
      heads={[
        "Shard",
        { label: "Keys", numeric: true },
        { label: "Size", numeric: true },
        "Share of size",
      ]}
    >
      {shards.map((shard, id) => {
        const share = Number(shard.bytes) / (total || 1);
        return (
          <tr key={id}>
            <th scope="row">#{id}</th>
            <td class="num">{count(Number(shard.keys))}</td>
            <td class="num">{bytes(shard.bytes)}</td>
            <td>
              <div class="labelled-meter">
                <Meter label={`Share of shard #${id}`} value={share} />
                {Math.round(100 * share)} %
              </div>
            </td>
          </tr>
        );
      })}
    </Table>
  );
}
