// The health banner, and the alarms that need no immediate action.

import { CircleCheck, CircleX, TriangleAlert } from "lucide";

import type { Alarm } from "../../gen/kvstore/admin/v1/admin_pb.js";
import type { Since, View } from "../cluster.js";
import { address } from "../route.js";
import type { Session } from "../session.js";
import { timestamp } from "../text.js";
import { Heading, Icon, Notice } from "../ui/index.js";
import { alarmProblem, COVERED_ALARMS, type Verdict } from "../verdict.js";
import { AlarmLink } from "./alarm-link.js";

const LOOKS = {
  well: { tone: "good", icon: CircleCheck },
  weak: { tone: "warn", icon: TriangleAlert },
  broken: { tone: "bad", icon: CircleX },
};

export function Banner({
  verdict,
  since,
  session,
}: {
  verdict: Verdict;
  since: View["since"];
  session: Session;
}) {
  const { state, sentence, outlook, problems } = verdict;
  const { tone, icon } = LOOKS[state];
  return (
    <section class={`verdict tone-${tone}`}>
      <Icon icon={icon} size={26} />
      <div class="grow">
        <Heading title={sentence} live />
        <p class="muted">{outlook}</p>
        {problems.length > 0 && (
          <ul>
            {problems.map(({ id, what, todo, node, alarm }) => (
              <li key={id}>
                <strong>{what}</strong> {sinceText(since.get(id))} {todo}{" "}
                {node && <a href={address("node", { id: node })}>Inspect {node}</a>}
                {alarm && <AlarmLink alarm={alarm} session={session} />}
              </li>
            ))}
          </ul>
        )}
      </div>
    </section>
  );
}

function sinceText(since: Since | undefined): string {
  return since ? `Since ${since.before ? "before " : ""}${timestamp(since.at)}.` : "";
}

export function Warnings({ alarms, session }: { alarms: readonly Alarm[]; session: Session }) {
  const warnings = alarms
    .filter(({ name, severity }) => severity !== "page" && !COVERED_ALARMS.has(name))
    .map(alarmProblem);
  if (warnings.length === 0) {
    return null;
  }
  return (
    <Notice tone="warn">
      <h2 class="sr-only">Warnings</h2>
      {warnings.map(({ id, what, todo, alarm }) => (
        <p key={id}>
          <strong>{what}</strong> {todo} {alarm && <AlarmLink alarm={alarm} session={session} />}
        </p>
      ))}
    </Notice>
  );
}
