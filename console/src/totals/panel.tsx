// The totals of the data browser's folder and filter.

import { Download } from "lucide";
import { useState } from "preact/hooks";

import type { AggregateGroup } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { aggregationService } from "../api.js";
import { PATH_HELP, parsePath } from "../browse/fields.js";
import { type Plan, type Query, withPlan } from "../browse/listing.js";
import { type ControlProps, collationsOf, type Params, pointersOf } from "../browse/params.js";
import { PlanSummary } from "../browse/plan.js";
import { TIMEOUT_MS } from "../browse/source.js";
import type { SampleProps } from "../browse/suggestions.js";
import { download } from "../download.js";
import { fieldName } from "../indexes/definition.js";
import { useLoaded } from "../load.js";
import { keyCommand, keyText } from "../notation.js";
import { quoted, several } from "../text.js";
import { Button, Card, CliHint, Failure, Notice } from "../ui/index.js";
import { totalsFile } from "./csv.js";
import { TotalsForm } from "./form.js";
import { TotalsTable } from "./table.js";
import "./totals.css";

type PanelProps = ControlProps & SampleProps & { query: Query };
type Request = ReturnType<typeof requestOf>;

interface Progress {
  readonly plan: Plan | undefined;
  /** Absent until the whole range has been read. */
  readonly groups?: AggregateGroup[];
}

export function TotalsPanel(props: PanelProps) {
  const { params, query, session } = props;
  const request = requestOf(params, query);
  const obstacle = obstacleOf(props);
  return (
    <Card
      flush
      class="totals"
      title="Totals"
      description="Of all matching documents, including subfolders."
    >
      <div class="stack totals-section">
        <TotalsForm {...props} />
        {obstacle && <Notice tone="warn">{obstacle}</Notice>}
      </div>
      {!obstacle && (
        <>
          <Computation key={JSON.stringify(request)} request={request} admin={session.admin} />
          <div class="totals-section">
            <CliHint command={commandOf(request, params)} />
          </div>
        </>
      )}
    </Card>
  );
}

function obstacleOf({ params, query, session }: PanelProps): string | undefined {
  if (!session.canRead(query.prefix)) {
    return "Totals need the permission to read this whole folder. Open one of your folders.";
  }
  if (query.contains) {
    return "Totals are unavailable for a “contains” search of keys.";
  }
  return [...params.totalFields, params.groupBy].filter(Boolean).every(parsePath)
    ? undefined
    : PATH_HELP;
}

function requestOf(params: Params, query: Query) {
  const { prefix, filter, membership } = query;
  // Totals have no sort, and without it the index of a sorted table may not serve the query.
  const index = params.sort.length > 0 ? "" : query.index;
  const [groupBy] = pointersOf([params.groupBy]);
  const fields = pointersOf(params.totalFields);
  const collations = collationsOf({ ...params, sort: [] });
  return { prefix, filter, membership, index, fields, groupBy, ...collations };
}

function commandOf(request: Request, { where }: Params): string {
  const { prefix, fields, groupBy, ignoreCase, asTime, index } = request;
  const option = (name: string, value: string): string => value && ` --${name}=${quoted(value)}`;
  const names = (pointers: string[]): string => pointers.map(fieldName).join(",");
  return [
    keyCommand("aggregate"),
    option("prefix", keyText(prefix)),
    option("fields", names(fields)),
    option("group-by", groupBy === undefined ? "" : fieldName(groupBy)),
    ...where.map((test) => option("where", test)),
    option("ignore-case", names(ignoreCase)),
    option("as-time", names(asTime)),
    option("index", index),
  ].join("");
}

/** Follows the page tokens, because only the last response has the totals. */
async function compute(
  request: Request,
  signal: AbortSignal,
  show: (part: Progress) => void,
): Promise<Progress> {
  const call = { signal, timeoutMs: TIMEOUT_MS };
  let plan: Plan | undefined;
  let pageToken = "";

  for (;;) {
    show({ plan });
    const page = await aggregationService.aggregate({ ...request, pageToken, explain: true }, call);
    plan = withPlan(plan, page.plan);
    pageToken = page.nextPageToken;
    if (pageToken === "") {
      return { plan, groups: page.groups };
    }
  }
}

function Computation({ request, admin }: { request: Request; admin: boolean }) {
  const [stopped, setStopped] = useState(false);
  const { value, failure, again } = useLoaded<Progress | undefined>(
    async (signal, show) => (stopped ? undefined : compute(request, signal, show)),
    [stopped],
  );
  const groups = value?.groups;
  const running = !stopped && !failure && !groups;

  const restart = (): void => {
    setStopped(false);
    again();
  };
  return (
    <>
      <div class="browse-bar row">
        <span class="grow" role="status">
          {stopped || failure ? "Stopped without a result" : statusOf(request, value)}
        </span>
        {groups && (
          <Button
            small
            icon={Download}
            onClick={() =>
              download(totalsFile(groups, request.groupBy !== undefined), "totals.csv")
            }
          >
            Download CSV
          </Button>
        )}
        <Button small onClick={running ? () => setStopped(true) : restart}>
          {running ? "Stop computing" : "Compute again"}
        </Button>
      </div>
      {failure && (
        <div class="totals-section">
          <Failure error={failure} />
        </div>
      )}
      {groups && value?.plan && <PlanSummary plan={value.plan} admin={admin} retry={again} />}
      {groups && <TotalsTable groups={groups} groupBy={request.groupBy} />}
    </>
  );
}

function statusOf({ groupBy }: Request, progress: Progress | undefined): string {
  if (!progress?.groups) {
    return `Computing: ${several(progress?.plan?.examined ?? 0, "document")} examined`;
  }

  const documents = progress.groups.reduce((sum, { count }) => sum + Number(count), 0);
  const groups = groupBy === undefined ? "" : ` in ${several(progress.groups.length, "group")}`;
  return several(documents, "document") + groups;
}
