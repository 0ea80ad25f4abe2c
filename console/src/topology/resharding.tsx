// Changes the shard count: the recommendation, the dry run, the progress and the cancellation.

import { useState } from "preact/hooks";

import { admin, maintenance } from "../api.js";
import { usePolled } from "../load.js";
import { count, several } from "../text.js";
import { Button, Card, CliHint, ConfirmDialog, Field, Notice, toast } from "../ui/index.js";
import { Progress } from "./moves.js";
import { CALL, type ClusterProps } from "./parts.js";
import { Effects, Prediction, sentence, usePrediction } from "./prediction.js";

const SHARDS_MAX = 4096;
/** The node queries all other nodes for a recommendation, which changes slowly. */
const RECOMMENDATION_INTERVAL_MS = 60_000;

type Props = Pick<ClusterProps, "cluster" | "session" | "view">;

/** Opens the dialog with the recommended count, or else with the current one. */
export function ReshardButton({ recommended, ...props }: Props & { recommended?: number }) {
  const { cluster, session } = props;
  const [open, setOpen] = useState(false);
  const isUnsplitStandalone = cluster.nodes.length === 1 && cluster.shards.length === 1;
  if (!session.admin || cluster.etcdUrls || isUnsplitStandalone) {
    return null;
  }

  return (
    <>
      <Button
        small={recommended !== undefined}
        disabled={cluster.resharding !== undefined}
        onClick={() => setOpen(true)}
      >
        {recommended ? "Review…" : "Change shard count…"}
      </Button>
      {open && (
        <ReshardDialog
          {...props}
          initial={recommended ?? cluster.shards.length}
          onClose={() => setOpen(false)}
        />
      )}
    </>
  );
}

function ReshardDialog({
  cluster,
  view,
  initial,
  onClose,
}: Props & { initial: number; onClose(): void }) {
  const [text, setText] = useState(`${initial}`);
  const shards = /^\d+$/.test(text.trim()) ? Number(text) : 0;
  const valid = shards >= 1 && shards <= SHARDS_MAX;
  const differs = valid && shards !== cluster.shards.length;
  const dryRun = usePrediction(shards);

  const start = async (): Promise<void> => {
    await admin.splitCluster({ shards }, CALL);
    toast(`Resharding to ${several(shards, "shard")} started`);
    view.again();
  };

  return (
    <ConfirmDialog
      title="Change the shard count"
      confirm="Start resharding"
      disabled={!differs || Boolean(dryRun.prediction?.obstacle)}
      action={start}
      onClose={onClose}
    >
      <p>
        All data is copied into new shards while requests are served, so the nodes need disk space
        for a second copy.
      </p>
      <Field
        label="Number of shards"
        hint={`The cluster has ${several(cluster.shards.length, "shard")} now.`}
        error={!valid && `Enter a whole number from 1 to ${count(SHARDS_MAX)}.`}
      >
        <input
          inputMode="numeric"
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </Field>
      {differs && (
        <>
          <Prediction label="Dry run" {...dryRun} />
          <Effects effects={dryRun.prediction?.effects ?? []} />
          <CliHint command={`cluster split --shards ${shards}`} />
        </>
      )}
    </ConfirmDialog>
  );
}

/** Renders nothing if the shard count suits the observed requests. */
export function Recommendation(props: Props) {
  const { shards, resharding } = props.cluster;
  const { value } = usePolled(
    (signal) => maintenance.getClusterHealth({ recommendShards: true }, { ...CALL, signal }),
    RECOMMENDATION_INTERVAL_MS,
    [shards.length, resharding?.shards],
  );
  const advice = value?.recommendation;
  if (!advice) {
    return null;
  }

  return (
    <Notice actions={<ReshardButton {...props} recommended={advice.shards} />}>
      <strong>Recommended: {several(advice.shards, "shard")}.</strong> {sentence(advice.reason)}
    </Notice>
  );
}

/** Renders nothing unless the last resharding was cancelled. */
export function Cancellation({ cluster: { splitCancellation } }: Props) {
  return splitCancellation ? (
    <Notice>
      The last resharding was cancelled: {splitCancellation}. The shard count now changes only on
      request.
    </Notice>
  ) : null;
}

/** Renders nothing unless a resharding is running. */
export function ReshardingCard(props: Props) {
  const { resharding } = props.cluster;
  if (!resharding) {
    return null;
  }

  const target = several(resharding.shards, "shard");
  return (
    <Card
      title="Resharding in progress"
      description={`The data is being copied into ${target}. Requests are still served.`}
      actions={props.session.admin && <CancelButton {...props} />}
    >
      <Progress label="Resharding" change={{ progress: resharding.progress ?? 0 }} />
      {resharding.phase && <p class="muted small">{sentence(resharding.phase)}</p>}
      {resharding.stallCause ? (
        <p class="small warn">Stalled: {resharding.stallCause}</p>
      ) : (
        resharding.detail && <p class="small warn">Last failure: {resharding.detail}</p>
      )}
    </Card>
  );
}

function CancelButton({ view }: Props) {
  const [open, setOpen] = useState(false);
  const cancel = async (): Promise<void> => {
    const { cancelled } = await maintenance.cancelSplit({}, CALL);
    toast(cancelled ? "Resharding cancelled" : "No resharding is running");
    view.again();
  };

  return (
    <>
      <Button small onClick={() => setOpen(true)}>
        Stop resharding…
      </Button>
      {open && (
        <ConfirmDialog
          title="Stop the resharding"
          confirm="Stop and erase the copies"
          danger
          action={cancel}
          onClose={() => setOpen(false)}
        >
          <p>
            The cluster keeps its current shards and all its data. The shard count then changes only
            on request.
          </p>
          <CliHint command="cluster split --cancel" />
        </ConfirmDialog>
      )}
    </>
  );
}
