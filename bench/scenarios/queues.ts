/** Compares small and large tasks with the same work on other task queues, which flush as often as flowbus. */
import { Option } from 'commander';
import { type Entrant, installedBuses, onNodes, runBeside } from '../beside.js';
import type { BusName, Fsync } from '../buses/bus.js';
import { integers, names, runsFlag } from '../flags.js';
import { aligned, CPU_HEADS, cpuCell, formatValue, pairedCells } from '../report.js';
import type { CommonOptions, Result, Scenario } from '../scenario.js';
import { caseOf, MANY, MAX_PAYLOAD } from './tasks.js';

const PAYLOADS = [2000, 100_000];
/** Tasks in flight, from `LARGE` bytes on. */
const FEW = 64;
const LARGE = 64 * 1024;

const PEERS = { bullmq: 'BullMQ', restate: 'Restate', jetstream: 'JetStream' } as const;
type Peer = keyof typeof PEERS;
const PEER_NAMES = Object.keys(PEERS) as Peer[];
/** JetStream does not flush before an ack, so flowbus does not either beside it. */
const LAYOUTS: readonly { nodes: number; fsync: Fsync; peers: readonly BusName[] }[] = [
  { nodes: 1, fsync: 'always', peers: ['bullmq', 'restate'] },
  { nodes: 3, fsync: 'interval', peers: ['jetstream'] },
];

interface QueuesOptions extends CommonOptions {
  peers: readonly Peer[];
  payload: readonly number[];
  fsync?: Fsync;
}

/** One row for each peer, or one with empty cells if none is installed. */
function rowsOf(name: string, results: readonly Result[]): string[][] {
  const [ours, ...peers] = results.filter((one) => one.case === name);
  const ratios = results.filter((one) => one.case.startsWith(`${name}: `));
  // Each result begins with the rate.
  const rateOf = ({ figures }: Result): string => formatValue(figures[0].median, 'per second');
  const own = [name, String(ours.conditions.flushes)];
  if (peers.length === 0) return [[...own, '', '', rateOf(ours), '', '', '', '', cpuCell(ours), '']];
  return peers.map((peer, at) => [
    ...own,
    `${PEERS[peer.bus as Peer]} (${peer.bus === 'bullmq' ? 'Redis ' : ''}${peer.conditions.version})`,
    String(peer.conditions.flushes),
    rateOf(ours),
    rateOf(peer),
    ...pairedCells(ratios[at].figures[0].paired ?? null),
    ...[ours, peer].map(cpuCell),
  ]);
}

export const queues: Scenario = {
  name: 'queues',
  summary:
    'small and large tasks in one table: on one node beside BullMQ and Restate, on three beside JetStream',
  byDefault: true,
  flags: [
    new Option('--peers <list>', `the peers to run beside: ${PEER_NAMES.join(', ')}`)
      .argParser(names(PEER_NAMES))
      .default(PEER_NAMES, 'all'),
    new Option('--payload <list>', 'sizes of an input and of a result in bytes, a row for each')
      .argParser(integers(100, MAX_PAYLOAD))
      .default(PAYLOADS, PAYLOADS.join()),
    new Option(
      '--fsync <when>',
      'when flowbus, Redis and Restate flush (default: always on one node, interval on three)',
    ).choices(['always', 'interval']),
    runsFlag().default(3),
  ],
  async run(options: QueuesOptions, log) {
    const results: Result[] = [];
    for (const layout of LAYOUTS) {
      const { nodes } = layout;
      const peers = options.peers.filter((peer) => layout.peers.includes(peer));
      if (peers.length === 0) continue;
      const missing: string[] = [];
      const installed = await installedBuses(['flowbus', ...peers], options, (text) => missing.push(text));
      const entrants = onNodes(nodes, installed).map(
        (one): Entrant => ({ ...one, setup: { ...one.setup, fsync: options.fsync ?? layout.fsync } }),
      );
      for (const payload of options.payload) {
        const outstanding = payload < LARGE ? MANY : FEW;
        const load = { ...options, nodes, payload, outstanding, durable: false, finished: 0, isVaried: true };
        const name = `${payload / 1000} kB, ${nodes === 1 ? 'one node' : `${nodes} nodes`}, ${outstanding} in flight`;
        const measured = await runBeside('queues', { ...caseOf(load), name }, entrants, options.runs, log);
        measured[0].notes.push(...missing);
        results.push(...measured);
      }
    }
    return results;
  },
  table(results, { runs }) {
    const head = ['tasks', 'flowbus flushes', 'peer', 'the peer flushes', 'flowbus', 'the peer'];
    const cases = results.filter((one) => one.bus === 'flowbus' && !one.case.includes(': '));
    const rows = cases.flatMap((one) => rowsOf(one.case, results));
    const lines = [
      `runs: ${runs} · above 1, flowbus is ahead`,
      ...aligned([[...head, 'ratio', '95 % from', 'to', ...CPU_HEADS], ...rows], 4),
      ...[...new Set(results.flatMap(({ notes }) => notes))].map((note) => `note: ${note}`),
    ];
    return ['queues', ...lines.map((line) => `  ${line}`.trimEnd())];
  },
};
