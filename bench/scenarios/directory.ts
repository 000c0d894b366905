/** Simulates the directory protocol, to measure how fast nodes agree and how much they send. */
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { Option } from 'commander';
import { integer, integers } from '../flags.js';
import { type CommonOptions, type FigureShape, type Run, repeat, type Scenario } from '../scenario.js';
import { type SimulatedNode, Simulation } from '../simulated-mesh.js';

/** Simulated seconds. */
const SECONDS = 20;
const LIMIT = 60_000;
/** Bytes per agent record. A worker with two capabilities takes about this much in Avro. */
const RECORD = 64;
/** Changes per node and second in the busy phase. */
const CHURN = 10;
/** How long the partition lasts (ms). By then each half has declared the other dead. */
const CUT = 15_000;

setFlagsFromString('--expose-gc');
const collectGarbage = runInNewContext('gc') as () => void;

interface DirectoryOptions extends CommonOptions {
  nodes: readonly number[];
  agents: number;
  delay: number;
  loss: number;
}

function register(node: SimulatedNode, agent: number, version: number, now: number): void {
  const record = Buffer.alloc(RECORD, version & 0xff);
  record.writeUInt32LE(agent);
  node.replica.write(`${node.name}-agent-${agent}`, record, now);
}

function agreement(simulation: Simulation): number | null {
  return simulation.until(() => simulation.agrees(), LIMIT);
}

/** Bytes that a node has sent, on average. */
function sent({ nodes }: Simulation): number {
  return nodes.reduce((sum, { bytesOut }) => sum + bytesOut, 0) / nodes.length;
}

/** Bytes that a node sends per second, averaged over `seconds`. */
function traffic(simulation: Simulation, seconds: number, each: () => void): number {
  const before = sent(simulation);
  for (let second = 0; second < seconds; second++) {
    each();
    simulation.run(1000);
  }
  return (sent(simulation) - before) / seconds;
}

function simulate(count: number, options: DirectoryOptions, index: number): Run {
  collectGarbage();
  const heap = process.memoryUsage().heapUsed;
  const seconds = options.seconds ?? SECONDS;
  const agents = Math.max(1, Math.floor(options.agents / count));
  const simulation = new Simulation({
    nodes: count,
    weather: { minDelay: 1, maxDelay: options.delay, loss: options.loss / 100 },
    seed: index + 1,
  });
  const { nodes } = simulation;
  for (const node of nodes) {
    for (let agent = 0; agent < agents; agent++) register(node, agent, 0, 0);
    simulation.greet(node);
  }
  const join = agreement(simulation);
  const quiet = traffic(simulation, seconds, () => {});
  let version = 0;
  const busy = traffic(simulation, seconds, () => {
    version++;
    for (const node of nodes)
      for (let i = 0; i < CHURN; i++) register(node, (version * CHURN + i) % agents, version, simulation.now);
  });
  const settle = agreement(simulation);
  collectGarbage();
  const memory = (process.memoryUsage().heapUsed - heap) / count;
  const [victim] = nodes;
  simulation.kill(victim);
  const dead = simulation.until(
    () => nodes.every(({ up, observed }) => !up || observed.states.get(victim.name) === 'dead'),
    LIMIT,
  );
  simulation.restart(victim);
  for (let agent = 0; agent < agents; agent++) register(victim, agent, 0, simulation.now);
  const back = agreement(simulation);
  const beforeCut = sent(simulation);
  simulation.cut((node) => node.index % 2);
  simulation.run(CUT);
  simulation.heal();
  const heal = agreement(simulation);
  const cut = sent(simulation) - beforeCut;
  const times = { join, settle, dead, back, heal };
  const missed = Object.values(times).filter((time) => time === null).length;
  return {
    values: { ...times, quiet, busy, cut, memoryOfNode: memory },
    account: { expected: 5, received: 5 - missed, lost: missed, repeated: 0 },
    notes: [],
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'join', unit: 'ms' },
  { name: 'settle', unit: 'ms' },
  { name: 'dead', unit: 'ms' },
  { name: 'back', unit: 'ms' },
  { name: 'heal', unit: 'ms' },
  { name: 'quiet', unit: 'bytes' },
  { name: 'busy', unit: 'bytes' },
  { name: 'cut', unit: 'bytes' },
  { name: 'memoryOfNode', unit: 'bytes' },
];

export const directory: Scenario = {
  name: 'directory',
  summary: 'simulated nodes under loss, delay, partitions and deaths: time to agree, and traffic',
  byDefault: false,
  flags: [
    new Option('--nodes <list>', 'nodes in the cluster, a case for each')
      .argParser(integers(2, 2000))
      .default([3, 10, 30, 100], '3,10,30,100'),
    new Option('--agents <n>', 'agents in the whole cluster')
      .argParser(integer(1, 10_000_000))
      .default(30_000),
    new Option('--delay <ms>', 'longest delay of a message').argParser(integer(1, 1000)).default(5),
    new Option('--loss <percent>', 'share of lost packets').argParser(integer(0, 50)).default(1),
  ],
  async run(options: DirectoryOptions, log) {
    const results = [];
    for (const count of options.nodes) {
      const what = {
        scenario: 'directory',
        case: `${count} nodes`,
        conditions: {
          agents: options.agents,
          'delay ms': `1–${options.delay}`,
          'loss %': options.loss,
          'changes of each node per s': CHURN,
          'simulated s, quiet and busy': options.seconds ?? SECONDS,
        },
        figures: FIGURES,
      };
      results.push(await repeat(what, options.runs, log, async (index) => simulate(count, options, index)));
    }
    return results;
  },
};
