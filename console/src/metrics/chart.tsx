// One chart with its legend. A table of the same data is its text alternative.

import { Table2 } from "lucide";
import { useMemo, useState } from "preact/hooks";

import { timestamp } from "../text.js";
import { Button, Card, Table } from "../ui/index.js";
import type { Line, Panel, Stroke } from "./panels.js";
import { Plot } from "./plot.js";
import { latest, mean, withoutGaps } from "./series.js";
import { formatted } from "./units.js";
import "./metrics.css";

/** The number of points by which a key moves the cursor. */
const KEY_STEPS: Record<string, number> = {
  ArrowLeft: -1,
  ArrowDown: -1,
  ArrowRight: 1,
  ArrowUp: 1,
  PageDown: -10,
  PageUp: 10,
  Home: -Infinity,
  End: Infinity,
};

interface ChartProps {
  readonly panel: Panel;
  readonly times: readonly number[];
  readonly lines: readonly Line[];
  /** The index of the selected point. Without it, the legend shows the latest values. */
  readonly cursor: number | undefined;
  onCursor(index: number | undefined): void;
}

export function Chart(props: ChartProps) {
  const { panel, times, lines, cursor } = props;
  const [asTable, setAsTable] = useState(false);
  const time = times[cursor ?? -1];
  return (
    <Card
      class="chart"
      title={panel.title}
      actions={
        <>
          {time !== undefined && !asTable && <time class="muted small num">{timestamp(time)}</time>}
          <Button
            variant="ghost"
            small
            icon={Table2}
            label={`${panel.title} as a table`}
            aria-pressed={asTable}
            onClick={() => setAsTable(!asTable)}
          />
        </>
      }
    >
      {asTable ? <Summary panel={panel} lines={lines} /> : <Graph {...props} />}
    </Card>
  );
}

function Graph({ panel: { title, unit, empty }, times, lines, cursor, onCursor }: ChartProps) {
  const [chosen, setChosen] = useState("");
  const named = lines.filter(({ background }) => !background);
  const only = named.find(({ label }) => label === chosen);
  const drawn = useMemo(
    () => (only ? [only] : [...lines.filter(({ background }) => background), ...named]),
    [only, lines],
  );
  const last = times.length - 1;
  const index = cursor ?? last;
  const reading = ({ values }: Line) =>
    formatted(cursor === undefined ? latest(values) : values[cursor], unit);
  const readings = named.map((line) => `${line.label} ${reading(line)}`).join(", ");
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = KEY_STEPS[event.key];
    if (step !== undefined && !event.altKey && !event.metaKey) {
      event.preventDefault();
      onCursor(Math.max(0, Math.min(last, index + step)));
    } else if (event.key === "Escape") {
      onCursor(undefined);
    }
  };
  return (
    <>
      <div
        class="chart-area"
        role="slider"
        tabIndex={0}
        aria-label={title}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={index}
        aria-valuetext={`${timestamp(times[index] ?? 0)}: ${readings}`}
        onKeyDown={onKeyDown}
        onBlur={() => onCursor(undefined)}
      >
        <Plot times={times} lines={drawn} unit={unit} cursor={cursor} onCursor={onCursor} />
        {!drawn.some(({ values }) => values.some(Number.isFinite)) && (
          <span class="chart-empty">{empty}</span>
        )}
      </div>
      <div class="chart-legend">
        {named.map((line) => (
          <button
            key={line.label}
            type="button"
            title={line === only ? "Show all lines" : `Show only ${line.label}`}
            aria-pressed={line === only}
            onClick={() => setChosen(line === only ? "" : line.label)}
          >
            <Swatch {...line} />
            <span class="muted truncate">{line.label}</span>{" "}
            <span class="chart-value">{reading(line)}</span>
          </button>
        ))}
        {named.length < lines.length && <small>{lines.length - named.length} more in grey</small>}
      </div>
    </>
  );
}

function Summary({ panel: { title, unit }, lines }: Pick<ChartProps, "panel" | "lines">) {
  const heads = ["Latest", "Min", "Mean", "Max"].map((label) => ({ label, numeric: true }));
  return (
    <Table label={title} heads={["Line", ...heads]}>
      {lines.map(({ label, values }) => {
        const known = withoutGaps(values);
        return (
          <tr key={label}>
            <th scope="row" class="wrap">
              {label}
            </th>
            {[latest(values), Math.min(...known), mean(known), Math.max(...known)].map(
              (value, column) => (
                <td key={column} class="num">
                  {formatted(value, unit)}
                </td>
              ),
            )}
          </tr>
        );
      })}
    </Table>
  );
}

/** A sample of a line's colour and dashes. */
export function Swatch({ colour, dash }: Stroke) {
  return (
    <svg class="chart-swatch" width="14" height="4" aria-hidden="true">
      <path d="M0 2h14" stroke={`var(${colour})`} stroke-width="4" stroke-dasharray={dash.join()} />
    </svg>
  );
}
