/** The nodes of the cluster, and the shards of each. */
import type { ClusterNode } from '../../../../lib/mesh.js';
import { damageReports } from '../../../../lib/telemetry/damage-reports.js';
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
import { Findings } from '../findings.js';
import { usePoll } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Badge, Loaded, Note, Panel, type Tone } from '../parts.js';
import { type Column, Table } from '../table.js';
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

const figure = (title: string, show: (row: Figures) => string, look = 'number minor'): Column<Row> => ({
  title,
  class: look,
  cell: (row) => (row.state === 'sleeping' ? '' : row.state === 'unresponsive' ? '-' : show(row)),
});

const SHARD_COLUMNS: readonly Column<Row>[] = [
  { title: 'Shard', cell: ({ name, state }) => (state ? name : <strong>{name}</strong>) },
  { title: 'State', class: 'wide', cell: ({ state }) => state && <Badge tone={TONES[state]}>{state}</Badge> },
  figure('Connections', ({ resource }) => exactly(resource.connectionCount)),
  figure('Messages', ({ throughput }) => showRate(throughput.messagesPerSecond), 'number'),
  figure('Peak', ({ throughput }) => showRate(throughput.peakThroughput)),
  figure('Network', ({ resource }) => showByteRate(resource.networkUtilization)),
  figure('Live P50', ({ liveLatency }) => showDuration(liveLatency.p50)),
  figure('Live P99', ({ liveLatency }) => showDuration(liveLatency.p99)),
  figure('Errors', ({ reliability }) => showPercent(reliability.errorRate)),
  figure('CPU', ({ resource }) => showPercent(resource.cpuUtilization), 'number'),
  figure('Memory', ({ resource }) => showBytes(resource.memoryUsage)),
];

const NODE_COLUMNS: readonly Column<ClusterNode>[] = [
  { title: 'Node', class: 'wide', cell: ({ node }) => node },
  {
    title: 'State',
    cell: ({ state, retiring, trouble, sick }) => (
      <Badge tone={trouble || sick ? 'bad' : TONES[state]}>
        {[state, sick && 'sick', retiring && 'retiring'].filter(Boolean).join(', ')}
      </Badge>
    ),
  },
  { title: 'For', class: 'number minor', cell: ({ since }) => showAge(since) },
  {
    title: 'Agents',
    class: 'number',
    cell: ({ state, agents }) => (state === 'dead' || state === 'joining' ? '-' : exactly(agents)),
  },
  { title: 'Mailboxes', class: 'number minor', cell: ({ mailboxes }) => mailboxes ?? '-' },
  { title: 'Without a copy', class: 'number minor', cell: ({ uncopied }) => uncopied || '-' },
  { title: 'Archive to copy', class: 'number minor', cell: ({ archiveUncopied }) => archiveUncopied || '-' },
  { title: 'Round trip', class: 'number minor', cell: ({ roundTrip }) => showDuration(roundTrip) },
  { title: 'Version', class: 'number minor', cell: ({ version }) => version ?? '-' },
];

const ZONE_COLUMN: Column<ClusterNode> = { title: 'Zone', class: 'minor', cell: ({ zone }) => zone ?? '-' };

function Cluster() {
  const polled = usePoll((signal) => ask<{ nodes: ClusterNode[] }>('cluster', {}, { signal }), MESH_INTERVAL);
  const nodes = polled.last?.nodes ?? [];
  const healed = damageReports(nodes, Date.now()).filter(({ isHealed }) => isHealed);
  const columns = nodes.some(({ zone }) => zone) ? [...NODE_COLUMNS, ZONE_COLUMN] : NODE_COLUMNS;
  return (
    <Panel title="Cluster">
      <Loaded polled={polled}>
        {() => (
          <>
            {healed.map(({ message }) => (
              <p key={message} class="problem mild">
                {message}
              </p>
            ))}
            <Table columns={columns} rows={nodes} keyOf={({ node }) => node} empty="" />
          </>
        )}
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
      <Findings />
      {clustered && <Cluster />}
      <Loaded polled={polled}>
        {({ nodes }) => nodes.map((node) => <Shards key={node.node} node={node} />)}
      </Loaded>
      <Note>The figures cover the last minute. A CPU of 100 % is one core.</Note>
    </>
  );
}
