/** Rate, latency, failures and load, with one value for each minute of the last day. */
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import UPlot from 'uplot';
import type { MinuteFigures, StatsHistory } from '../../../../lib/telemetry/figures.js';
import { showCount, showDuration, showPercent, showRate } from '../../../../lib/telemetry/format.js';
import { ask } from '../api.js';
import { useDark, useFilter, usePoll } from '../hooks.js';
import { Choice, Loaded, Panel } from '../parts.js';

const INTERVAL = 15_000;
const HEIGHT = 220;
const FEWEST_MINUTES = 15;
const WINDOWS: Readonly<Record<string, string>> = {
  'Last day': '24h',
  'Last 6 hours': '6h',
  'Last hour': '1h',
};

interface Plot {
  readonly title: string;
  /** The label of each line. */
  readonly lines: Partial<Record<keyof MinuteFigures, string>>;
  readonly show: (value: number | null) => string;
  /** The axis reaches at least this high, so that `show` can tell the lines of the grid apart. */
  readonly floor: number;
}

const PLOTS: readonly Plot[] = [
  {
    title: 'Rate',
    lines: { messagesPerSecond: 'Published', deliveriesPerSecond: 'Delivered', peakThroughput: 'Peak' },
    show: showRate,
    floor: 1,
  },
  {
    title: 'Live latency',
    lines: { liveP50: 'P50', liveP95: 'P95', liveP99: 'P99' },
    show: showDuration,
    floor: 0.1,
  },
  {
    title: 'Failures a minute',
    lines: { errors: 'Errors', deadLetters: 'Dead letters', restarts: 'Restarts' },
    show: showCount,
    floor: 5,
  },
  { title: 'Processor', lines: { cpuUtilization: 'Share of one core' }, show: showPercent, floor: 0.05 },
];

const isNumber = (value: unknown): value is number => typeof value === 'number';

/** Leaves out the time before the first value, so that a young broker's lines have room. */
function dataOf({ lines }: Plot, { at, series }: StatsHistory): UPlot.AlignedData {
  const start = Math.max(0, Math.min(series.nodes.findIndex(isNumber), at.length - FEWEST_MINUTES));
  const names = Object.keys(lines) as (keyof MinuteFigures)[];
  return [at.slice(start), ...names.map((name) => series[name].slice(start))];
}

/** A line needs two neighbours, so a lone value gets a dot. */
function loneValues({ data }: UPlot, series: number): number[] {
  const values = data[series];
  const has = (index: number): boolean => isNumber(values[index]);
  return [...data[0].keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}

/** The minute that the legend shows, with its time, while no pointer is on the chart. It may be long ago. */
function lastWithValues({ data: [times, ...lines] }: UPlot): number {
  return (
    [...times.keys()].findLast((index) => lines.some((line) => isNumber(line[index]))) ?? times.length - 1
  );
}

function optionsOf({ lines, show, floor }: Plot, element: HTMLElement): UPlot.Options {
  // A canvas cannot use the variables of the style sheet.
  const style = getComputedStyle(element);
  const colour = (name: string): string => style.getPropertyValue(`--${name}`);
  const grid = { stroke: colour('line'), width: 1 };
  const axis = { stroke: colour('dim'), font: `11px ${style.fontFamily}`, grid, ticks: { show: false } };
  const clock = (time: number): string => new Date(time).toTimeString().slice(0, 5);
  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    cursor: { y: false, drag: { x: false }, sync: { key: 'charts' } },
    scales: { y: { range: (_, _least, most) => [0, Math.max(1.1 * most, floor)] } },
    axes: [
      { ...axis, size: 30, space: 70, values: (_, times) => times.map(clock) },
      { ...axis, size: 64, values: (_, values) => values.map((value) => show(value).replace('.00', '')) },
    ],
    series: [
      {
        label: 'Time',
        value: (chart, _time, _series, at) => clock(chart.data[0][at ?? lastWithValues(chart)]),
      },
      ...Object.values(lines).map(
        (label, index): UPlot.Series => ({
          label,
          stroke: colour(`series-${index}`),
          width: 1.5,
          points: { show: false, filter: loneValues, size: 6, fill: colour(`series-${index}`) },
          value: (chart, _value, series, at) => show(chart.data[series][at ?? lastWithValues(chart)] ?? null),
        }),
      ),
    ],
  };
}

/** Moves the cursor as a pointer would, so that the legend shows that minute. */
function moveCursor(chart: UPlot, event: KeyboardEvent): void {
  const [times] = chart.data;
  const at = chart.cursor.idx ?? lastWithValues(chart);
  const to = {
    ArrowLeft: at - 1,
    ArrowRight: at + 1,
    PageUp: at - 60,
    PageDown: at + 60,
    Home: 0,
    End: times.length,
  }[event.key];
  if (to === undefined) return;
  event.preventDefault();
  const time = times[Math.max(0, Math.min(to, times.length - 1))];
  chart.setCursor({ left: chart.valToPos(time, 'x'), top: 0 });
}

function Chart({ plot, history }: { plot: Plot; history: StatsHistory }) {
  const box = useRef<HTMLDivElement>(null);
  const chart = useRef<UPlot | null>(null);
  const isDark = useDark();
  const [hasFocus, setFocus] = useState(false);
  const leave = (): void => {
    setFocus(false);
    chart.current!.setCursor({ left: -1, top: -1 });
  };
  useLayoutEffect(() => {
    const element = box.current!;
    const created = new UPlot(optionsOf(plot, element), dataOf(plot, history), element);
    chart.current = created;
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    observer.observe(element);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [isDark]);
  useLayoutEffect(() => chart.current!.setData(dataOf(plot, history)), [history]);
  return (
    <Panel title={plot.title}>
      <div
        ref={box}
        class="chart"
        role="application"
        // biome-ignore lint/a11y/noNoninteractiveTabindex: it takes keys.
        tabIndex={0}
        aria-label={`${plot.title}. The arrow keys choose a minute.`}
        aria-live={hasFocus ? 'polite' : 'off'}
        onFocus={() => setFocus(true)}
        onKeyDown={(event) => moveCursor(chart.current!, event)}
        onBlur={leave}
      />
    </Panel>
  );
}

export function Charts() {
  const [chosen, setPeriod] = useFilter('period');
  const period = chosen || 'Last day';
  const [node, setNode] = useFilter('node');
  const [nodes, setNodes] = useState<readonly string[]>([]);
  const polled = usePoll(
    async (signal) => {
      const history = await ask<StatsHistory>('stats/history', { window: WINDOWS[period], node }, { signal });
      if (node === '') setNodes([...history.nodes, ...history.missing.filter((name) => name !== '*')]);
      return history;
    },
    INTERVAL,
    [period, node],
  );
  return (
    <>
      <div class="tools">
        <Choice label="Period" value={period} onChange={setPeriod} options={Object.keys(WINDOWS)} />
        {(nodes.length > 1 || node) && (
          <Choice
            label="Node"
            value={node}
            onChange={setNode}
            options={nodes.length > 0 ? nodes : [node]}
            none="All nodes"
          />
        )}
      </div>
      <Loaded polled={polled}>
        {(history) => (
          <div class="cards">
            {PLOTS.map((plot) => (
              <Chart key={plot.title} plot={plot} history={history} />
            ))}
          </div>
        )}
      </Loaded>
    </>
  );
}
