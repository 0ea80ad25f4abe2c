// Previews the rollback of a prefix, and applies exactly the previewed steps.

import { History, Undo2 } from "lucide";
import { useMemo, useState } from "preact/hooks";

import type { RollbackPlan, RollbackStep } from "../../../clients/typescript/src/history-types.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useChangeView } from "../document/change.js";
import { useLoaded } from "../load.js";
import type { Session } from "../session.js";
import { count, exactTimestamp, listed, several, visibleKey } from "../text.js";
import { Report } from "../transfer/summary.js";
import { type Task, TaskDialog } from "../transfer/task.js";
import { Button, Card, Empty, Failure, Loading, Notice, Table } from "../ui/index.js";
import { applyPages } from "./apply.js";
import { KeyCell } from "./cells.js";
import { CommentField, commentError, commentOf } from "./comment.js";
import { lifetimeText, stepNote, versionContent } from "./model.js";
import { historyClient, readVersion } from "./versions.js";

const PAGE_STEPS = 20;
const EFFECTS = ["Change", "Restore", "Delete"] as const;

function effectOf({ toVersion, ifVersion }: RollbackStep): (typeof EFFECTS)[number] {
  return toVersion === 0n ? "Delete" : ifVersion === 0n ? "Restore" : "Change";
}

/** Returns a text such as "2 keys to change and 1 key to delete". */
function summarize(steps: readonly RollbackStep[]): string {
  const parts = EFFECTS.flatMap((effect) => {
    const keys = steps.filter((step) => effectOf(step) === effect).length;
    return keys > 0 ? `${several(keys, "key")} to ${effect.toLowerCase()}` : [];
  });
  return listed(parts);
}

interface PlanProps {
  readonly prefix: string;
  readonly timeMs: number;
  readonly session: Session;
}

export function Plan({ prefix, timeMs, session }: PlanProps) {
  const [round, setRound] = useState(0);
  const [confirming, setConfirming] = useState(false);
  const {
    value: plan,
    failure,
    again,
  } = useLoaded(
    (signal) =>
      historyClient.planRollback(prefix, new Date(timeMs), { signal, timeoutMs: TIMEOUT_MS }),
    [round],
  );
  const steps = useMemo(() => plan?.pages.flat() ?? [], [plan]);
  if (!plan) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading label="Planning" />;
  }

  const time = exactTimestamp(timeMs);
  const approximate = plan.approximate === true;
  const denied = steps.map(({ key }) => key).filter((key) => !session.canWrite(key));
  const close = (started: boolean): void => {
    setConfirming(false);
    setRound(started ? round + 1 : round);
  };
  return (
    <>
      {approximate && <Approximate />}
      <KeysNotice keys={plan.unreachableKeys} text="The history does not reach this time for">
        A purged prefix is listed once, for all of its deleted keys.
      </KeysNotice>
      <KeysNotice keys={plan.leasedKeys} text="Because of their leases, the rollback skips" />
      <KeysNotice
        keys={denied}
        text="You cannot apply this plan, because your role may not write"
      />
      {steps.length === 0 ? (
        <Card>
          <Empty icon={History} title="There is nothing to roll back" />
        </Card>
      ) : (
        <Card
          title={`Return to ${time}`}
          description={`${summarize(steps)}.`}
          actions={
            denied.length === 0 && (
              <Button variant="primary" icon={Undo2} onClick={() => setConfirming(true)}>
                Roll back…
              </Button>
            )
          }
        >
          <Steps steps={steps} />
        </Card>
      )}
      {confirming && (
        <ApplyDialog
          prefix={prefix}
          time={time}
          plan={plan}
          steps={steps}
          approximate={approximate}
          onClose={close}
        />
      )}
    </>
  );
}

function Approximate() {
  return (
    <Notice tone="warn">
      <strong>This plan is approximate,</strong> because its time was recorded below cluster version
      7. It may include only a part of a transaction that ran at about that time.
    </Notice>
  );
}

interface KeysProps {
  readonly keys: readonly string[];
  readonly text: string;
  readonly children?: string;
}

function KeysNotice({ keys, text, children }: KeysProps) {
  const names = useMemo(() => listed(keys.map(visibleKey), PAGE_STEPS), [keys]);
  return keys.length === 0 ? null : (
    <Notice tone="warn">
      <strong>
        {text} {several(keys.length, "key")}:
      </strong>{" "}
      {names}
      {children && <p>{children}</p>}
    </Notice>
  );
}

function restoredExpiry({ toVersion, ttl }: RollbackStep): string {
  return toVersion === 0n ? "–" : lifetimeText({ ttl });
}

function Steps({ steps }: { steps: readonly RollbackStep[] }) {
  const [index, select] = useState(0);
  const start = index - (index % PAGE_STEPS);
  const end = Math.min(start + PAGE_STEPS, steps.length);
  const selected = steps[index];
  return (
    <div class="stack">
      <div class="document-history">
        <Table
          label="Steps of the rollback"
          heads={["Key", "Effect", "To version", "Expiry", { label: "Actions", hidden: true }]}
        >
          {steps.slice(start, end).map((step, offset) => (
            <tr key={step.key} aria-current={step === selected || undefined}>
              <KeyCell name={step.key} version={step.toVersion} />
              <td>{step.toVersion === step.ifVersion ? "Change expiry" : effectOf(step)}</td>
              <td>{String(step.toVersion || "–")}</td>
              <td>{restoredExpiry(step)}</td>
              <td class="num">
                <Button
                  small
                  label={`Compare ${visibleKey(step.key)}`}
                  onClick={() => select(start + offset)}
                >
                  Compare
                </Button>
              </td>
            </tr>
          ))}
        </Table>
        {selected && <StepView step={selected} />}
      </div>
      {steps.length > PAGE_STEPS && (
        <nav class="row" aria-label="Pagination">
          <Button disabled={start === 0} onClick={() => select(start - PAGE_STEPS)}>
            Previous
          </Button>
          <Button disabled={end === steps.length} onClick={() => select(end)}>
            Next
          </Button>
          <small>
            {count(start + 1)} to {count(end)} of {count(steps.length)}
          </small>
        </nav>
      )}
    </div>
  );
}

function StepView({ step }: { step: RollbackStep }) {
  const { key, ifVersion, toVersion } = step;
  const renderChange = useChangeView();
  const { value, failure, again } = useLoaded(
    (signal) =>
      Promise.all([ifVersion, toVersion].map((version) => readVersion(key, version, signal))),
    [step],
  );
  if (!value) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }

  const [current, target] = value;
  if ((ifVersion && !current) || (toVersion && !target)) {
    return <p class="muted">A version of this step was trimmed or purged. Preview again.</p>;
  }
  return renderChange({
    title: `${effectOf(step)} ${visibleKey(key)}`,
    before: versionContent(current),
    after: versionContent(target),
    deleted: !target,
    gap: false,
    note: stepNote(current, target, step.ttl),
  });
}

interface ApplyProps {
  readonly prefix: string;
  readonly time: string;
  readonly plan: RollbackPlan;
  readonly steps: readonly RollbackStep[];
  readonly approximate: boolean;
  onClose(started: boolean): void;
}

function ApplyDialog({ prefix, time, plan, steps, approximate, onClose }: ApplyProps) {
  const [comment, setComment] = useState("");
  const [skipUnreachable, setSkipUnreachable] = useState(false);
  const [started, setStarted] = useState(false);
  const expiring = steps.filter(({ ttl }) => ttl).length;
  const unreachable = plan.unreachableKeys.length;

  const task: Task = async (signal, progress) => {
    setStarted(true);
    // The call does not get the signal, because an aborted write has an unknown outcome.
    const options = { skipUnreachable, comment: commentOf(comment), timeoutMs: TIMEOUT_MS };
    const outcome = await applyPages(
      plan,
      (part) => historyClient.applyRollback(part, options),
      signal,
      progress,
    );
    return (
      <>
        <Report
          outcome={outcome}
          verb="Rolled back"
          locate={(index) => visibleKey(steps[index]?.key ?? "")}
        />
        {outcome.applied < outcome.total && (
          <p>
            {outcome.failure?.kind === "version-mismatch" && "A key changed after the preview. "}
            Close this dialog to preview the remaining keys.
          </p>
        )}
      </>
    );
  };
  return (
    <TaskDialog
      danger
      title="Roll back the prefix"
      confirm={`Roll back ${several(steps.length, "key")}`}
      ready={(unreachable === 0 || skipUnreachable) && !commentError(comment)}
      total={steps.length}
      task={task}
      onClose={() => onClose(started)}
    >
      <p class="wrap">
        This returns {prefix ? <code>{visibleKey(prefix)}</code> : "all keys"} to {time}:{" "}
        <strong>{summarize(steps)}</strong>. The TTL of a restored value starts again
        {expiring > 0 && `, so ${several(expiring, "key")} will expire`}.
      </p>
      {approximate && <Approximate />}
      <p>
        {plan.pages.length === 1
          ? "The rollback is atomic, and fails"
          : `The rollback is not atomic. It runs as ${plan.pages.length} transactions, and stops`}{" "}
        if one of these keys has changed since the preview.
      </p>
      {unreachable > 0 && (
        <label class="check">
          <input
            type="checkbox"
            checked={skipUnreachable}
            onChange={({ currentTarget }) => setSkipUnreachable(currentTarget.checked)}
          />
          Skip {several(unreachable, "key")} whose history does not reach this time
        </label>
      )}
      <CommentField value={comment} onChange={setComment} />
    </TaskDialog>
  );
}
