/** The nodes of the cluster, and the shards of each. */
import type { ClusterNode } from '../../../../lib/mesh.js';
import type { Figures, NodeStats, ShardState, Stats } from '../../../../lib/telemetry/figures.js';
import {
  exactly,
  showByteRate,
  showBytes,
  showDuration,
  showPercent,
  showRate,
} from '../../../../lib/telemetry/format.js';
import { ask } from '../api.js';
import { usePoll } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Badge, Loaded, Note, Panel, Problem, type Tone } from '../parts.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';
import { showAge } from '../text.js';

const INTERVAL = 2000;
const MESH_INTERVAL = 5000;

const TONES: Readonly<Record<ShardState | ClusterNode['state'], Tone>> = {
  active: 'good',
  standby: 'plain',
  sleeping: 'plain',
  unresponsive: 'bad',
  alive: 'good',
  joining: 'plain',
  suspect: 'warn',
  dead: 'bad',
  left: 'plain',
};

/** A shard, or without a state the whole node. */
interface Row extends Figures {
  readonly name: string;
  readonly state?: ShardState;
}

/** A sleeping shard has no figures. */
function figure<Value extends number | null>(
  title: string,
  value: (row: Figures) => Value,
  show: (value: Value) => string,
  look = 'minor',
): Column<Row> {
  return {
    ...numberColumn(title, look, value, show),
    cell: (row) => (row.state === 'sleeping' ? '' : show(value(row))),
  };
}

const SHARD_COLUMNS: readonly Column<Row>[] = [
  { title: 'Shard', cell: ({ name, state }) => (state ? name : <strong>{name}</strong>) },
  { title: 'State', class: 'wide', cell: ({ state }) => state && <Badge tone={TONES[state]}>{state}</Badge> },
  figure('Connections', ({ resource }) => resource.connectionCount, exactly),
  figure('Messages', ({ throughput }) => throughput.messagesPerSecond, showRate, ''),
  figure('Peak', ({ throughput }) => throughput.peakThroughput, showRate),
  figure('Network', ({ resource }) => resource.networkUtilization, showByteRate),
  figure('P50', ({ latency }) => latency.p50, showDuration),
  figure('P99', ({ latency }) => latency.p99, showDuration),
  figure('Errors', ({ reliability }) => reliability.errorRate, showPercent),
  figure('CPU', ({ resource }) => resource.cpuUtilization, showPercent, ''),
  figure('Memory', ({ resource }) => resource.memoryUsage, showBytes),
];

const NODE_COLUMNS: readonly Column<ClusterNode>[] = [
  textColumn('Node', 'wide', ({ node }) => node),
  {
    title: 'State',
    cell: ({ state, retiring }) => (
      <Badge tone={TONES[state]}>{retiring ? `${state}, retiring` : state}</Badge>
    ),
  },
  { title: 'For', class: 'number minor', cell: ({ since }) => showAge(since) },
  numberColumn('Agents', '', ({ agents }) => agents, exactly),
  { title: 'Mailboxes', class: 'number minor', cell: ({ mailboxes }) => mailboxes ?? '-' },
  { title: 'Without a copy', class: 'number minor', cell: ({ uncopied }) => uncopied || '-' },
  numberColumn('Round trip', 'minor', ({ roundTrip }) => roundTrip, showDuration),
  { title: 'Version', class: 'number minor', cell: ({ version }) => version ?? '-' },
];

function Cluster() {
  const { data, error } = usePoll(
    (signal) => ask<{ nodes: ClusterNode[] }>('cluster', {}, { signal }),
    MESH_INTERVAL,
  );
  if (data === undefined) return <Problem error={error} />;
  return (
    <Panel title="Cluster">
      <Loaded polled={{ data, error }}>
        {({ nodes }) => <Table columns={NODE_COLUMNS} rows={nodes} keyOf={({ node }) => node} empty="" />}
      </Loaded>
    </Panel>
  );
}

function Shards({ node }: { node: NodeStats }) {
  const rows: Row[] = [
    { ...node, name: 'Whole node' },
    ...node.shards.map((one) => ({ ...one, name: `Shard ${one.shard}` })),
  ];
  return (
    <Panel title={node.node}>
      <Table columns={SHARD_COLUMNS} rows={rows} keyOf={({ name }) => name} empty="" />
    </Panel>
  );
}

export function Nodes() {
  const { clustered } = usePageState();
  const polled = usePoll((signal) => ask<Stats>('stats', { window: '1m' }, { signal }), INTERVAL);
  return (
    <>
      {clustered && <Cluster />}
      <Loaded polled={polled}>
        {({ nodes }) => nodes.map((node) => <Shards key={node.node} node={node} />)}
      </Loaded>
      <Note>The figures cover the last minute. A CPU of 100 % is one core.</Note>
    </>
  );
}
