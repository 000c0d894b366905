/** Decides what `flowbus top` shows, and which lines matter most. */
import sparkly from 'sparkly';
import type { AgentRecord } from '../../../lib/client/index.js';
import type { LetterSummary } from '../../../lib/dead-letter.js';
import {
  ACTIVITY_STATES,
  type AgentActivity,
  describeTrouble,
  describeWaiting,
} from '../../../lib/telemetry/activity.js';
import { type Figures, MINUTE } from '../../../lib/telemetry/figures.js';
import {
  counted,
  showAnswering,
  showByteRate,
  showBytes,
  showCount,
  showDuration,
  showMissing,
  showPercent,
  showRate,
  showTotal,
} from '../../../lib/telemetry/format.js';
import type { JudgedMailbox } from '../../../lib/telemetry/mailbox-state.js';
import { isCondition } from '../../../lib/telemetry/recovery.js';
import { timeOf } from '../cluster-query.js';
import type { Output } from '../output.js';
import { arrange, type Block, type Column, line, type Size, type Table, type Text, table } from './layout.js';
import type { Part, Snapshot } from './snapshot.js';

/** A single snapshot has none of the optional fields. */
export interface Scene {
  readonly snapshot: Snapshot;
  /** The figures at each update, oldest first. An update without figures leaves a gap. */
  readonly trend?: readonly (Figures | undefined)[];
  readonly interval?: number;
  /** Why the last update failed. The snapshot is an earlier one then. */
  readonly failure?: string | null;
}

type Colours = Pick<Output, 'bold' | 'dim' | 'red' | 'yellow'>;

/** The rank of a block's first line. A table adds `ROW` for each further row, so that the tables grow together. */
const RANK = {
  status: 0,
  troubledAgents: 1,
  notices: 2,
  figures: 3,
  mailboxes: 5,
  letters: 6,
  nodes: 7,
  otherAgents: 7,
  charts: 9,
  hint: 10,
  gaps: 20,
};
const ROW = 2;

export const MAX_BARS = 60;
/** The labels and the peaks beside the two charts of a line take this many characters. */
const CHART_MARGINS = 32;

const PART_NAMES: Readonly<Record<Part, string>> = {
  stats: 'figures',
  history: 'history',
  activity: 'activity',
  directory: 'agents',
  mailboxes: 'mailboxes',
  deadLetters: 'dead letters',
  recovery: 'recovery',
};
const REFUSALS: Readonly<Record<string, string>> = {
  FORBIDDEN: 'The token needs admin "read" for',
};

export function draw(scene: Scene, size: Size, colours: Colours): string[] {
  const view = new View(scene, colours);
  const head = [view.status(), ...view.notices(), ...view.recovery(), ...view.figures()];
  const sections = [view.charts(size.width), view.agents(), view.mailboxes(), view.letters(), view.nodes()];
  return arrange(
    [...head, ...sections.flatMap((blocks) => (blocks.length === 0 ? [] : [line(RANK.gaps), ...blocks]))],
    size,
  );
}

/** A node, or one of its shards. */
interface NodeRow {
  readonly name: string;
  readonly state: Text;
  readonly figures?: Figures;
}

class View {
  readonly #scene: Scene;
  readonly #snapshot: Snapshot;
  readonly #colours: Colours;

  constructor(scene: Scene, colours: Colours) {
    this.#scene = scene;
    this.#snapshot = scene.snapshot;
    this.#colours = colours;
  }

  status(): Block {
    const { at, activity, stats } = this.#snapshot;
    const pieces = [this.#in('bold', 'flowbus')];
    if (this.#scene.failure) pieces.push(this.#in('red', 'OUT OF DATE'));
    if (stats?.missing.length) pieces.push(this.#in('red', `${showAnswering(stats)} nodes`));
    for (const state of ACTIVITY_STATES) {
      const count = activity?.totals[state];
      if (count) pieces.push(this.#state(state, `${count} ${state}`));
    }
    pieces.push(this.#in('dim', `${timeOf(at)} UTC`));
    if (this.#scene.trend !== undefined) pieces.push(this.#in('dim', 'q quits'));
    return line(RANK.status, ...pieces);
  }

  /** Says what the screen lacks, so that an empty table is not taken for good news. */
  notices(): Block[] {
    const { refused, stats, history, activity, mailboxes, deadLetters } = this.#snapshot;
    const byReason = new Map<string, string[]>();
    for (const [part, name] of Object.entries(PART_NAMES)) {
      const code = refused[part as Part]?.code;
      if (code === undefined || code === 'NO_JOURNAL') continue;
      const reason = REFUSALS[code] ?? `The broker answers ${code} for`;
      byReason.getOrInsert(reason, []).push(name);
    }
    const texts = [...byReason].map(([reason, names]) => `${reason}: ${names.join(', ')}`);
    const missing = new Set(
      [stats, history, activity, mailboxes, deadLetters].flatMap((part) => part?.missing ?? []),
    );
    if (missing.size > 0) texts.push(`No answer from ${showMissing(missing)}`);
    if (mailboxes?.complete === false)
      texts.push(`Only the first ${mailboxes.checked} mailboxes are checked`);
    if (this.#scene.failure) texts.unshift(`Trying again: ${this.#scene.failure}`);
    return texts.map((text) => line(RANK.notices, this.#in('yellow', text)));
  }

  recovery(): Block[] {
    const entries = this.#snapshot.recovery?.entries ?? [];
    const proposals = entries.filter(({ state }) => state === 'proposed').length;
    const warnings = entries.filter(isCondition).length;
    const inForce = entries.length - proposals - warnings;
    const isEmergency = entries.some(
      ({ state, steps }) => state !== 'proposed' && steps.some(({ action }) => action === 'emergency'),
    );
    const pieces = [
      isEmergency && this.#in('red', 'EMERGENCY MODE'),
      proposals > 0 && this.#in('yellow', counted(proposals, 'proposal')),
      warnings > 0 && this.#in('yellow', counted(warnings, 'warning')),
      inForce > 0 && `${counted(inForce, 'action')} in force`,
    ].filter((piece) => piece !== false);
    if (pieces.length === 0) return [];
    return [line(RANK.notices, ...pieces, this.#in('dim', 'see: flowbus recovery ls --open'))];
  }

  figures(): Block[] {
    if (this.#snapshot.stats === null) return [];
    const { cluster, missing } = this.#snapshot.stats;
    const { throughput, reliability, stored } = cluster;
    const latency = cluster.liveLatency;
    const letters = `dead letters ${showTotal(stored?.deadLetters, missing)}`;
    return [
      line(
        RANK.figures,
        `in ${showRate(throughput.messagesPerSecond)} (${showByteRate(throughput.bytesPerSecond)})`,
        `out ${showRate(throughput.deliveriesPerSecond)}`,
        `peak ${showRate(throughput.peakThroughput)}`,
        `errors ${showPercent(reliability.errorRate)}`,
        `retries ${showPercent(reliability.retryRate)}`,
      ),
      line(
        RANK.figures,
        `latency P50 ${showDuration(latency.p50)}`,
        `P95 ${showDuration(latency.p95)}`,
        `P99 ${showDuration(latency.p99)}`,
        `jitter ${showDuration(latency.jitter)}`,
      ),
      line(
        RANK.figures,
        `backlog ${showTotal(stored?.backlog, missing)}`,
        stored?.deadLetters ? this.#in('red', letters) : letters,
      ),
    ];
  }

  /** Rate and latency: for each update since the command began, and for each minute of the broker's history. */
  charts(width: number): Block[] {
    const { trend, interval = 0 } = this.#scene;
    const series = this.#snapshot.history?.series;
    if (series === undefined) return [];
    const bars = Math.min(MAX_BARS, Math.max(10, Math.floor((width - CHART_MARGINS) / 2)));
    const rate = {
      name: 'messages',
      show: showRate,
      updates: trend?.map((figures) => figures?.throughput.messagesPerSecond),
      minutes: series.messagesPerSecond,
    };
    const p99 = {
      name: 'P99',
      show: showDuration,
      updates: trend?.map((figures) => figures?.liveLatency.p99),
      minutes: series.liveP99 ?? series.p99,
    };
    const chart = (source: 'updates' | 'minutes', step: number): Column<typeof p99>[] => [
      { head: `LAST ${showDuration(bars * step)}`, cell: (row) => sparkline(row[source]!, bars) },
      number('MAX', (row) => row.show(highest(row[source]!.slice(-bars)))),
    ];
    const columns: Column<typeof p99>[] = [
      { head: 'CHART', cell: ({ name }) => name },
      ...(trend === undefined ? [] : chart('updates', interval)),
      ...chart('minutes', MINUTE),
    ];
    return [this.#table({ columns, rows: [rate, p99], rank: () => RANK.charts })];
  }

  agents(): Block[] {
    const { activity } = this.#snapshot;
    if (activity === null) return this.#directory();
    if (activity.agents.length === 0)
      return this.#nothing(RANK.otherAgents, 'No agent is connected', activity.missing);
    const agents = this.#table<AgentActivity>({
      columns: [
        { head: 'AGENT', cell: ({ agentId }) => agentId },
        { head: 'STATE', cell: ({ state }) => this.#state(state) },
        { head: 'WAITING FOR IT', cell: (agent) => describeWaiting(agent) || '-' },
        number('HANDLERS', ({ handlers }) => showCount(handlers?.running)),
        number('RECEIVED', ({ received }) => showCount(received)),
        number('SENT', ({ sent }) => showCount(sent)),
        number('SHED', ({ shed }) => showCount(shed)),
        number('RTT', ({ roundTrip }) => showDuration(roundTrip)),
        { head: 'TYPE', cell: ({ agentType }) => agentType },
        { head: 'SHARD', cell: ({ node, shard }) => `${node}/${shard}` },
      ],
      rows: activity.agents,
      total: activity.matched,
      rank: ({ trouble }, index) =>
        trouble === null ? RANK.otherAgents + index * ROW : RANK.troubledAgents + index,
      note: (agent) =>
        agent.trouble === null ? undefined : this.#state(agent.state, describeTrouble(agent)),
    });
    if (activity.agents.every(({ tasks }) => tasks.length === 0)) return [agents];
    const hint = 'To give jobs to others: flowbus mailbox release <mailbox> --agent <id>';
    return [agents, line(RANK.hint, this.#in('dim', hint))];
  }

  #directory(): Block[] {
    const { directory } = this.#snapshot;
    if (directory === null) return [];
    if (directory.records.length === 0) return this.#nothing(RANK.otherAgents, 'No agent is connected');
    const agents = this.#table<AgentRecord>({
      columns: [
        { head: 'AGENT', cell: ({ agentId }) => agentId },
        { head: 'TYPE', cell: ({ agentType }) => agentType },
        { head: 'SHARD', cell: ({ node, shard }) => `${node}/${shard}` },
        { head: 'CAPABILITIES', cell: ({ capabilities }) => capabilities.join(',') },
      ],
      rows: directory.records,
      total: directory.cursor === null ? undefined : Number.POSITIVE_INFINITY,
      rank: (_, index) => RANK.otherAgents + index * ROW,
    });
    return [agents];
  }

  mailboxes(): Block[] {
    const { mailboxes, at, refused } = this.#snapshot;
    if (refused.mailboxes?.code === 'NO_JOURNAL')
      return this.#nothing(RANK.mailboxes, 'No mailboxes or dead letters: the broker has no --data-dir');
    if (mailboxes === null) return [];
    if (mailboxes.inTrouble.length === 0)
      return this.#nothing(RANK.mailboxes, 'No mailbox is in trouble', mailboxes.missing);
    const troubled = this.#table<JudgedMailbox>({
      columns: [
        { head: 'MAILBOX', cell: ({ name }) => name },
        {
          head: 'TROUBLE',
          cell: ({ state }) => this.#in(state === 'behind' || state === 'paused' ? 'yellow' : 'red', state),
        },
        number('WAITING', ({ waiting }) => showCount(waiting)),
        number('OLDEST', ({ oldest }) => showDuration(oldest && Math.max(0, at - oldest))),
        number('CONSUMERS', ({ consumers }) => showCount(consumers)),
        number('UNACKED', ({ unacked }) => showCount(unacked)),
        number('SIZE', ({ bytes }) => showBytes(bytes)),
        { head: 'SHARD', cell: ({ node, shard }) => `${node}/${shard}` },
      ],
      rows: mailboxes.inTrouble,
      rank: (_, index) => RANK.mailboxes + index * ROW,
    });
    return [troubled];
  }

  letters(): Block[] {
    const { deadLetters } = this.#snapshot;
    if (deadLetters === null) return [];
    // The page of a limited admin may be empty although older letters follow.
    if (deadLetters.letters.length === 0)
      return this.#nothing(
        RANK.letters,
        deadLetters.cursor === null ? 'No dead letters' : 'No recent dead letters',
        deadLetters.missing,
      );
    const newest = this.#table<LetterSummary>({
      columns: [
        { head: 'DEAD LETTER', cell: ({ topic }) => topic },
        { head: 'REASON', cell: ({ hidden, reason, cause }) => (hidden ? 'hidden' : reason || cause) },
        { head: 'DIED (UTC)', cell: ({ diedAt }) => timeOf(diedAt) },
        { head: 'ID', cell: ({ id }) => id },
        { head: 'KIND', cell: ({ kind }) => kind },
        { head: 'MAILBOX', cell: ({ mailbox }) => mailbox },
      ],
      rows: deadLetters.letters,
      total: deadLetters.cursor === null ? undefined : Number.POSITIVE_INFINITY,
      // The newest letters are enough to see what goes wrong.
      rank: (_, index) => RANK.letters + index * ROW * 2,
    });
    return [newest];
  }

  /** A short screen loses the last rows, so all nodes come before the shards that run well. */
  nodes(): Block[] {
    const { stats } = this.#snapshot;
    if (stats === null) return [];
    const nodes = stats.nodes.map((figures): NodeRow => {
      const active = figures.shards.filter(({ state }) => state === 'active').length;
      return { name: figures.node, state: `${active}/${figures.shards.length} active`, figures };
    });
    const shards = (wanted: string, state: Text = wanted): NodeRow[] =>
      stats.nodes.flatMap(({ node, shards }) =>
        shards
          .filter((one) => one.state === wanted)
          // A shard that does not run counts nothing, which is not the same as having nothing to do.
          .map((one) => ({
            name: `${node}/${one.shard}`,
            state,
            ...(wanted !== 'unresponsive' && { figures: one }),
          })),
      );
    const listed = this.#table<NodeRow>({
      columns: [
        { head: 'NODE/SHARD', cell: ({ name }) => name },
        { head: 'STATE', cell: ({ state }) => state },
        number('IN', ({ figures }) => showRate(figures?.throughput.messagesPerSecond)),
        number('P99', ({ figures }) => showDuration(figures?.liveLatency.p99)),
        number('CPU', ({ figures }) => showPercent(figures?.resource.cpuUtilization)),
        number('MEMORY', ({ figures }) => showBytes(figures?.resource.memoryUsage)),
        number('CONNECTIONS', ({ figures }) => showCount(figures?.resource.connectionCount)),
        number('OUT', ({ figures }) => showRate(figures?.throughput.deliveriesPerSecond)),
        number('NETWORK', ({ figures }) => showByteRate(figures?.resource.networkUtilization)),
      ],
      rows: [
        ...stats.missing.map((name) => ({ name, state: this.#in('red', 'no answer') })),
        ...shards('unresponsive', this.#in('red', 'unresponsive')),
        ...nodes,
        ...shards('active'),
        ...shards('standby'),
      ],
      rank: (_, index) => RANK.nodes + index * ROW,
    });
    return [listed];
  }

  #table<Row>(content: Omit<Table<Row>, 'paintHead'>): Block {
    return table({ ...content, paintHead: (text) => this.#colours.bold(text) });
  }

  #nothing(rank: number, text: string, missing: readonly string[] = []): Block[] {
    const unknown = missing.length === 0 ? '' : `, but nothing is known of ${showMissing(missing)}`;
    return [line(rank, this.#in('dim', text + unknown))];
  }

  #state(state: AgentActivity['state'], text: string = state): Text {
    if (state === 'ok') return text;
    return this.#in(state === 'stuck' ? 'red' : 'yellow', text);
  }

  #in(colour: keyof Colours, text: string): Text {
    return { text, paint: (safe) => this.#colours[colour](safe) };
  }
}

function number<Row>(head: string, cell: (row: Row) => Text): Column<Row> {
  return { head, cell, isNumber: true };
}

type Sample = number | null | undefined;

function highest(samples: readonly Sample[]): Sample {
  const known = samples.filter((sample) => typeof sample === 'number');
  return known.length === 0 ? null : Math.max(...known);
}

/** The newest sample is on the right, and the scale goes from 0 to the highest one. A dot is a gap. */
function sparkline(all: readonly Sample[], bars: number): string {
  const samples = all.slice(-bars);
  const chart = sparkly(
    samples.map((sample) => sample ?? Number.NaN),
    { minimum: 0, maximum: highest(samples) || 1 },
  );
  return chart.padStart(bars).replaceAll(' ', '·');
}
