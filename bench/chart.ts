/** Draws a report with ECharts: one SVG for each scenario, and for `peers` one for each task. */
import {
  type EChartsOption,
  init,
  type SeriesOption,
  type XAXisComponentOption,
  type YAXisComponentOption,
} from 'echarts';
import { formatValue, labelOf, machineLines, type Report } from './report.js';
import type { Figure, Result, Unit } from './scenario.js';

export interface Chart {
  /** Part of the file name: lower case, digits and hyphens. */
  name: string;
  svg: string;
}

/** Sizes in pixels. Labels stand to the left of the plots, and the values of bars to the right. */
const WIDTH = 1100;
const MARGIN = 24;
const LABEL_WIDTH = 340;
const VALUE_WIDTH = 250;
const LINE_HEIGHT = 18;
const ROW_HEIGHT = 32;
const PLOT_HEIGHT = 200;

const COLOURS = { flowbus: '#2f80d0', other: '#93a1b0', text: '#1f2933', note: '#66727f' };

const PERCENTILES = { p50: 'P50', p95: 'P95', p99: 'P99', p999: 'P99.9' };

/** XML 1.0 cannot hold these characters, even escaped. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern has to find them
const NOT_XML = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]|\p{Surrogate}/gu;

/** A result, and the label that tells it from the others on its chart. */
interface Entry {
  label: string;
  result: Result;
}

interface Bar {
  label: string;
  figure: Figure;
  colour: string;
}

/** One pair of axes. A chart is a stack of panels. */
interface Panel {
  /** Empty for no title. */
  title: string;
  height: number;
  xAxis: XAXisComponentOption;
  /** The series use the first axis. */
  yAxes: YAXisComponentOption[];
  series: SeriesOption[];
  legend: string[];
}

/** The median and the range of the runs. */
function describe({ median, min, max, unit }: Figure): string {
  const range = min === max ? '' : ` (${formatValue(min, unit)} – ${formatValue(max, unit)})`;
  return formatValue(median, unit) + range;
}

/** Each bar is a median. A dot marks each run. */
function barPanel(title: string, bars: readonly Bar[]): Panel {
  const axis = (data: string[], width: number): YAXisComponentOption => ({
    type: 'category',
    data,
    inverse: true,
    axisLine: { show: false },
    axisTick: { show: false },
    axisLabel: { interval: 0, color: COLOURS.text, width, overflow: 'break' },
  });
  const labels = bars.map(({ label }) => label);
  const values = bars.map(({ figure }) => describe(figure));
  const runs = bars.flatMap(({ figure }, row) => figure.runs.map((value) => [value, row]));
  return {
    title,
    height: bars.length * ROW_HEIGHT,
    xAxis: { type: 'value', show: false },
    yAxes: [axis(labels, LABEL_WIDTH), axis(values, VALUE_WIDTH)],
    series: [
      {
        type: 'bar',
        barWidth: 14,
        data: bars.map(({ figure, colour }) => ({ value: figure.median, itemStyle: { color: colour } })),
      },
      { type: 'scatter', symbolSize: 5, color: COLOURS.text, data: runs },
    ],
    legend: [],
  };
}

/** Plots one line for each element of `lines`. Lines of the same name share their colour. */
function linePanel(
  title: string,
  unit: Unit,
  steps: string[],
  lines: readonly { name: string; values: readonly (number | null)[] }[],
): Panel {
  // Times span several powers of ten. A logarithmic scale has no zero, so a zero leaves a gap in the line.
  const isTime = unit === 'ns' || unit === 'us' || unit === 'ms';
  const axisLabel = { formatter: (value: number) => formatValue(value, unit) };
  return {
    title,
    height: PLOT_HEIGHT,
    xAxis: { type: 'category', data: steps },
    yAxes: [isTime ? { type: 'log', axisLabel } : { type: 'value', axisLabel }],
    series: lines.map(({ name, values }) => ({
      type: 'line',
      name,
      data: values.map((value) => (isTime && value === 0 ? null : value)),
    })),
    legend: [...new Set(lines.map(({ name }) => name))],
  };
}

function percentilePanels(entries: readonly Entry[]): Panel[] {
  const lines = entries
    .map(({ label, result }) => ({
      name: label,
      values: Object.keys(PERCENTILES).map(
        (name) => result.figures.find((one) => one.name === name && one.unit === 'us')?.median ?? null,
      ),
    }))
    .filter(({ values }) => values.filter(Boolean).length > 2);
  return lines.length === 0
    ? []
    : [linePanel('latency by percentile', 'us', Object.values(PERCENTILES), lines)];
}

/** Series of the same unit share a panel. */
function timePanels({ result }: Entry): Panel[] {
  return [...groupBy(result.series ?? [], ({ unit }) => unit).values()].map((series) => {
    const lines = series.flatMap(({ name, runs }) => runs.map((values) => ({ name: labelOf(name), values })));
    const length = Math.max(...lines.map(({ values }) => values.length));
    const steps = Array.from({ length }, (_, index) => `${(index + 1) * series[0].every} s`);
    return linePanel(series.map(({ name }) => labelOf(name)).join(', '), series[0].unit, steps, lines);
  });
}

/** One panel for each figure, so that each has its own scale. */
function figurePanels(entries: readonly Entry[]): Panel[] {
  const bars = entries.flatMap(({ label, result }) =>
    result.figures.map((figure) => ({
      label,
      figure,
      colour: result.bus === 'flowbus' ? COLOURS.flowbus : COLOURS.other,
    })),
  );
  return [...groupBy(bars, ({ figure }) => `${figure.name} ${figure.unit}`).values()].map((group) => {
    const { name, unit } = group[0].figure;
    if (entries.length === 1) return barPanel('', [{ ...group[0], label: labelOf(name) }]);
    return barPanel(unit === 'ratio' ? `${labelOf(name)}, as a ratio` : labelOf(name), group);
  });
}

/** Stacks the heading, the panels and the footer, and renders them without a browser. */
function render(heading: string, conditions: string, panels: readonly Panel[], footer: string[]): string {
  const titles: object[] = [];
  const legends: object[] = [];
  let top = MARGIN;
  const write = (text: string, fontSize: number, color: string): void => {
    const fontWeight = color === COLOURS.text ? 'bold' : 'normal';
    titles.push({ text, left: MARGIN, top, padding: 0, textStyle: { fontSize, color, fontWeight } });
    top += fontSize + 10;
  };
  write(heading, 20, COLOURS.text);
  write(conditions, 11, COLOURS.note);
  const grid = panels.map(({ title, height, legend }) => {
    if (title !== '') {
      top += LINE_HEIGHT;
      write(title, 14, COLOURS.text);
    }
    if (legend.length > 1) legends.push({ data: legend, left: MARGIN, top, orient: 'vertical' });
    const box = { top, height, left: MARGIN + LABEL_WIDTH, right: MARGIN + VALUE_WIDTH };
    // A line panel also needs room for the labels of its x axis.
    top += height + (legend.length > 0 ? LINE_HEIGHT : 0);
    return { ...box, outerBoundsMode: 'none' as const };
  });
  top += LINE_HEIGHT;
  for (const line of footer) write(line, 11, COLOURS.note);

  const yAxis = panels.flatMap(({ yAxes }, gridIndex) => yAxes.map((axis) => ({ ...axis, gridIndex })));
  const option: EChartsOption = {
    animation: false,
    backgroundColor: '#fff',
    textStyle: { fontFamily: 'sans-serif' },
    title: titles,
    legend: legends,
    grid,
    xAxis: panels.map(({ xAxis }, gridIndex) => ({ ...xAxis, gridIndex })),
    yAxis,
    series: panels.flatMap(({ series }, index) => {
      const yAxisIndex = yAxis.findIndex(({ gridIndex }) => gridIndex === index);
      return series.map((one) => ({ ...one, xAxisIndex: index, yAxisIndex, silent: true }));
    }),
  };
  const chart = init(null, null, { renderer: 'svg', ssr: true, width: WIDTH, height: top + MARGIN });
  try {
    chart.setOption(option);
    return `${chart.renderToSVGString().replace(NOT_XML, '\ufffd')}\n`;
  } finally {
    chart.dispose();
  }
}

function groupBy<T>(items: readonly T[], keyOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) groups.set(keyOf(item), [...(groups.get(keyOf(item)) ?? []), item]);
  return groups;
}

function conditionsOf({ conditions }: Result): string[] {
  return Object.entries(conditions).map(([name, value]) => `${name}: ${value}`);
}

function draw(title: string, results: readonly Result[], { machine }: Report): string {
  const [first] = results;
  // Conditions that all results share stand under the heading. The other conditions go into the labels.
  const conditions = results.map(conditionsOf).filter((list) => list.length > 0);
  const shared = conditionsOf(first).filter((one) => conditions.every((list) => list.includes(one)));
  const isOneBus = results.every(({ bus }) => bus === first.bus);
  const labelFor = (result: Result): string => {
    const { scenario, bus, case: name } = result;
    if (scenario === 'peers')
      return name.split(': ')[1] ?? `${bus} ${result.conditions.version ?? ''}`.trim();
    const own = conditionsOf(result).filter((one) => !shared.includes(one));
    return [isOneBus ? '' : bus, name, ...own].filter(Boolean).join(' · ') || bus;
  };
  const entries = results.map((result) => ({ label: labelFor(result), result }));
  const losses = entries.flatMap(({ label, result }) => {
    const { lost, expected, repeated } = result.account;
    return lost + repeated === 0
      ? []
      : [`${label}: ${lost} of ${expected} messages lost, ${repeated} repeated`];
  });
  return render(
    entries.length === 1 && first.scenario !== 'peers' ? `${title} ${first.case}`.trim() : title,
    [...(isOneBus ? [first.bus] : []), ...shared, `runs: ${first.figures[0].runs.length}`].join(' · '),
    [...figurePanels(entries), ...percentilePanels(entries), ...entries.flatMap(timePanels)],
    [...losses, ...machineLines(machine)],
  );
}

/** The rows of `agents` and of `queues` differ too much for one scale, so their charts have only the ratios. */
function isDrawn({ scenario, figures }: Result): boolean {
  return figures.some(({ unit }) => !['agents', 'queues'].includes(scenario) || unit === 'ratio');
}

export function chartsOf(report: Report): Chart[] {
  const groups = groupBy(
    report.results.filter(isDrawn),
    // The case of a comparison begins with its task: `1→1: flowbus against redis`.
    (result) => (result.scenario === 'peers' ? `peers · ${result.case.split(': ')[0]}` : result.scenario),
  );
  return [...groups].map(([title, results]) => ({
    name: title
      .replaceAll('→', ' to ')
      .toLowerCase()
      .replace(/[^a-z0-9]+/g, '-')
      .replace(/^-|-$/g, ''),
    svg: draw(title, results, report),
  }));
}
