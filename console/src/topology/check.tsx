// The dialog that starts a consistency check, and the card with its progress and results.

import { ShieldCheck, X } from "lucide";
import { useState } from "preact/hooks";

import type { GroupCheck } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { bytes, count, several } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  ConfirmDialog,
  Failure,
  Loading,
  Meter,
  Notice,
  Table,
  type Tone,
} from "../ui/index.js";
import { type CheckRun, showCheck, startCheck, useCheckResults, useCheckRun } from "./check-run.js";
import type { ClusterProps } from "./parts.js";

export function CheckButton(props: ClusterProps & { shard?: number }) {
  const [open, setOpen] = useState(false);
  return props.session.admin ? (
    <>
      <Button icon={ShieldCheck} onClick={() => setOpen(true)}>
        {props.shard === undefined ? "Check consistency" : "Check shard"}
      </Button>
      {open && <StartCheck {...props} onClose={() => setOpen(false)} />}
    </>
  ) : null;
}

export function StartCheck({
  shard,
  route,
  onClose,
}: ClusterProps & { shard?: number; onClose(): void }) {
  const start = async (): Promise<void> => {
    showCheck(route, await startCheck(shard));
    // The results appear at the top of the page.
    scrollTo(0, 0);
  };
  return (
    <ConfirmDialog
      title={`Check ${shard === undefined ? "all shards" : `shard #${shard}`}?`}
      confirm="Start check"
      action={start}
      onClose={onClose}
    >
      <p>
        Each replica reads all its data at a limited rate, verifies the checksums and compares a
        hash with the other replicas. Requests are still served.
      </p>
      <p>
        If a majority agrees, a corrupt or differing replica is replaced automatically.
        {shard === undefined &&
          " A node with a faulty replica of the meta group exits and must be restarted."}{" "}
        The check cannot be cancelled.
      </p>
      <CliHint command={shard === undefined ? "cluster check" : `cluster check --shard ${shard}`} />
    </ConfirmDialog>
  );
}

/** Renders nothing if there is no check to show. */
export function CheckCard(props: ClusterProps) {
  const run = useCheckRun(props.route);
  return run ? <Results key={`${run.id}`} {...props} run={run} /> : null;
}

function toneOf({ result }: GroupCheck): Tone {
  return result === "consistent" ? "good" : result === "inconclusive" ? "warn" : "bad";
}

function Results({ run, route, cluster }: ClusterProps & { run: CheckRun }) {
  const { groups, done, loaded, failure } = useCheckResults(run);
  const [expanded, setExpanded] = useState(false);
  const withTone = (tone: Tone) => groups.filter((group) => toneOf(group) === tone);
  const [failed, unclear, passed] = [withTone("bad"), withTone("warn"), withTone("good")];
  const rows = [...failed, ...unclear, ...(expanded ? passed : [])];
  const total = run.shard ? 1 : cluster.shards.length + 1;
  const scope = run.shard ? `Shard #${run.shard}` : "All shards and the meta group";
  return (
    <Card
      title="Consistency check"
      description={`${scope}, coordinated by ${run.node}`}
      actions={
        <>
          {passed.length > 0 && (
            <Button small aria-expanded={expanded} onClick={() => setExpanded(!expanded)}>
              All results
            </Button>
          )}
          <Button
            small
            variant="ghost"
            icon={X}
            label="Hide the check"
            onClick={() => showCheck(route, "")}
          />
        </>
      }
    >
      {!loaded && !failure && <Loading />}
      <div aria-live="polite">
        <Failure error={failure} />
        {done && (
          <Notice tone={failed.length > 0 ? "bad" : unclear.length > 0 ? "warn" : "good"}>
            {passed.length === groups.length
              ? "Check passed. All replicas are equal and intact."
              : `Check did not pass: ${count(failed.length)} failed, ${count(unclear.length)} inconclusive, ${count(passed.length)} consistent. Run it again when all nodes are up and no replicas are moving.`}
          </Notice>
        )}
        {loaded && !done && !failure && (
          <div class="labelled-meter" aria-live="off">
            <Meter label="Check progress" value={groups.length} max={total} />
            {count(groups.length)} of {several(total, "group")} checked
          </div>
        )}
      </div>
      {rows.length > 0 && (
        <Table
          label="Check results"
          class="check-results"
          heads={[
            "Group",
            "Result",
            "Replicas",
            { label: "Keys", numeric: true },
            { label: "Verified on disk", numeric: true },
          ]}
        >
          {rows.map((group) => (
            <ResultRow key={group.shard ?? "meta"} group={group} />
          ))}
        </Table>
      )}
    </Card>
  );
}

function ResultRow({ group }: { group: GroupCheck }) {
  const { shard, result, detail, replicas } = group;
  const intact = replicas.filter(({ result }) => result === "ok");
  const verified = replicas.flatMap(({ verifiedBytes }) => verifiedBytes ?? []);
  return (
    <tr>
      <th scope="row">{shard === undefined ? "Meta group" : `Shard #${shard}`}</th>
      <td>
        <Badge dot tone={toneOf(group)}>
          {result.replaceAll("_", " ")}
        </Badge>
      </td>
      <td class="wrap">
        {detail}
        {replicas
          .filter((replica) => !intact.includes(replica))
          .map(({ node, result, detail, replacing }) => (
            <p key={node}>
              <strong>
                {node}: {result}
                {replacing && ", being replaced"}
              </strong>{" "}
              {detail && `(${detail})`}
            </p>
          ))}
        {intact.length > 0 && <p class="muted">{intact.map(({ node }) => node).join(", ")}: ok</p>}
      </td>
      <td class="num">{intact[0] ? count(Number(intact[0].keys)) : "–"}</td>
      <td class="num">
        {verified.length > 0 ? bytes(verified.reduce((sum, part) => sum + part)) : "–"}
      </td>
    </tr>
  );
}
