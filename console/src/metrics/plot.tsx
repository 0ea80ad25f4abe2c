// Draws lines with uPlot, and keeps the canvas in step with its data, size, theme and cursor.

import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

import { timeOfDay } from "../text.js";
import type { Line } from "./panels.js";
import { isolated } from "./series.js";
import { tickLabels, ticks, type Unit } from "./units.js";

const Y_AXIS_PX = 62;
const CHARACTER_PX = 6.4;
const TIME_STEPS_MS = [15, 30, 60, 120, 300, 600, 900, 1800, 3600].map((step) => 1000 * step);

interface PlotProps {
  readonly times: readonly number[];
  readonly lines: readonly Line[];
  readonly unit: Unit;
  /** The index of the selected point. */
  readonly cursor: number | undefined;
  onCursor(index: number | undefined): void;
}

/** Resolves a colour token, because a canvas does not understand var(). */
function resolve(box: HTMLElement, token: string): string {
  return getComputedStyle(box).getPropertyValue(token).trim();
}

function sizeOf(box: HTMLElement) {
  return { width: box.clientWidth, height: box.clientHeight };
}

function optionsOf(box: HTMLElement, props: () => PlotProps): uPlot.Options {
  const { lines, unit } = props();
  const axis: uPlot.Axis = {
    stroke: () => resolve(box, "--muted"),
    font: `11px ${getComputedStyle(box).fontFamily}`,
    ticks: { show: false },
  };
  let splits: number[] = [];
  const range = (_: uPlot, _min: number, max: number | null): [number, number] => {
    splits = ticks(max ?? 0, unit);
    return [0, splits.at(-1) ?? 1];
  };
  const series = lines.map(({ colour, dash, background }, index): uPlot.Series => {
    const stroke = () => resolve(box, background ? "--muted" : colour);
    const tint = () => `color-mix(in srgb, ${stroke()} 8%, transparent)`;
    const filter = () => isolated(props().lines[index]?.values ?? []);
    return {
      stroke,
      ...(lines.length <= 2 && { fill: tint }),
      width: background ? 1 : 1.75,
      alpha: background ? 0.25 : 1,
      dash: background ? [] : dash.map((length) => length * devicePixelRatio),
      points: { show: false, size: 5, fill: stroke, filter },
    };
  });
  return {
    ...sizeOf(box),
    padding: [10, 16, 0, 0],
    legend: { show: false },
    cursor: {
      y: false,
      drag: { x: false, y: false },
      points: { size: (_, index) => (lines[index - 1]?.background ? 0 : 7) },
    },
    scales: { x: { time: false }, y: { range } },
    axes: [
      {
        ...axis,
        size: 24,
        space: 70,
        incrs: TIME_STEPS_MS,
        grid: { show: false },
        values: (plot, times, _axis, _space, step) =>
          times.map((time) => {
            const text = timeOfDay(time, step < 60_000);
            const cutOff =
              plot.valToPos(time, "x") + (CHARACTER_PX * text.length) / 2 > plot.width - Y_AXIS_PX;
            return cutOff ? "" : text;
          }),
      },
      {
        ...axis,
        size: Y_AXIS_PX,
        grid: { stroke: () => resolve(box, "--border"), width: 1 },
        splits: () => splits,
        values: (_, values) => tickLabels(values, unit),
      },
    ],
    series: [{}, ...series],
  };
}

function dataOf({ times, lines }: PlotProps): uPlot.AlignedData {
  const column = ({ values }: Line) =>
    times.map((_, index) => (Number.isFinite(values[index]) ? values[index] : null));
  return [[...times], ...lines.map(column)];
}

export function Plot(props: PlotProps) {
  const { times, lines, unit, cursor, onCursor } = props;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const current = useRef(props);
  current.current = props;
  const strokes = lines.map(({ colour, dash, background }) => [colour, dash, background]).join();

  useLayoutEffect(() => {
    const box = element.current as HTMLElement;
    const options = optionsOf(box, () => current.current);
    const created = new uPlot(options, dataOf(props), box);
    plot.current = created;
    const resizes = new ResizeObserver(() => created.setSize(sizeOf(box)));
    resizes.observe(box);
    const theme = new MutationObserver(() => created.redraw(false));
    theme.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    return () => {
      resizes.disconnect();
      theme.disconnect();
      created.destroy();
    };
  }, [strokes, unit]);

  useLayoutEffect(() => plot.current?.setData(dataOf(props)), [times, lines]);

  useEffect(() => {
    const time = times[cursor ?? -1];
    // uPlot hides a cursor that has a negative position.
    plot.current?.setCursor(
      time === undefined
        ? { left: -10, top: -10 }
        : { left: plot.current.valToPos(time, "x"), top: 0 },
    );
  }, [cursor, times, lines]);

  const point = ({ clientX }: PointerEvent) =>
    onCursor(plot.current?.posToIdx(clientX - plot.current.over.getBoundingClientRect().left));
  return (
    <div
      class="chart-plot"
      ref={element}
      onPointerDown={point}
      onPointerMove={point}
      onPointerLeave={({ pointerType }) => pointerType === "mouse" && onCursor(undefined)}
    />
  );
}
