// The latency breakdown of a write.

import type { WriteStages } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { duration } from "../text.js";
import { Swatch } from "./chart.js";
import { strokeAt } from "./panels.js";
import { sum } from "./series.js";

const STAGES = [
  {
    name: "Queue",
    text: "Until the shard's leader accepts the write. High under heavy load or without a leader.",
  },
  { name: "Log", text: "Until the write is on the leader's disk. High if that disk is slow." },
  {
    name: "Majority",
    text: "Until a majority of replicas has the write. High if their disks or the network are slow.",
  },
  {
    name: "Apply",
    text: "Until the write is visible to reads. High if the storage engine is falling behind.",
  },
  { name: "Other", text: "The rest of the call, such as returning the result from the leader." },
].map((stage, index) => ({ ...stage, stroke: strokeAt(stage.name === "Other" ? 7 : index) }));

/** A bar that names the longest stage, and expands to the times of all stages. */
export function StageBar({ stages, total }: { stages: WriteStages; total: number }) {
  const times = [
    stages.queueSeconds,
    stages.logSeconds,
    stages.majoritySeconds,
    stages.applySeconds,
  ];
  times.push(Math.max(0, total - sum(times)));
  const parts = STAGES.map((stage, index) => ({ ...stage, seconds: times[index] ?? 0 }));
  const longest = parts.reduce((max, part) => (part.seconds > max.seconds ? part : max));
  return (
    <details class="stages">
      <summary>
        <span class="stage-bar">
          {parts.map(({ name, seconds, stroke }) => (
            <span
              key={name}
              style={{
                width: `${(100 * seconds) / sum(times)}%`,
                background: `var(${stroke.colour})`,
              }}
            />
          ))}
        </span>
        {longest.name} {duration(longest.seconds)}
      </summary>
      {parts.map(({ name, seconds, stroke }) => (
        <p key={name} class="row">
          <Swatch {...stroke} /> <span class="grow muted">{name}</span> {duration(seconds)}
        </p>
      ))}
    </details>
  );
}

export function StageLegend() {
  return (
    <dl class="pairs">
      {STAGES.map(({ name, text, stroke }) => [
        <dt key={name}>
          <Swatch {...stroke} /> {name}
        </dt>,
        <dd key={text}>{text}</dd>,
      ])}
    </dl>
  );
}
