/**
 * `npm run cluster -- 3` starts local nodes for experiments, prints their addresses, and stops them at exit.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { Command, CommanderError, InvalidArgumentError, Option } from 'commander';
import { NODES_FOR_FAILOVER } from '../lib/telemetry/findings-of-setup.js';
import { checkoutDataDir } from './checkout-data.js';

const FLOWBUS = fileURLToPath(new URL('./cli/main.js', import.meta.url));
const MAX_NODES = 20;
/** The broker's default distance between its port and its mesh port. */
const MESH_ABOVE = 1000;
/** A stopping node is killed after this many milliseconds, which is longer than its time to drain. */
const KILL_TIMEOUT = 15_000;

interface Options {
  readonly port: number;
  readonly shards: number;
  readonly dataDir: string;
  readonly replicas: number;
  readonly json?: boolean;
}

/** The line that a node prints when it is ready. */
interface Ready {
  readonly url: string;
  readonly node: string;
  readonly mesh: readonly string[];
  readonly pid: number;
}

class LocalNode {
  readonly name: string;
  readonly ended: Promise<void>;
  readonly #child: ChildProcess;
  #exit: string | null = null;

  constructor(name: string, flags: readonly string[]) {
    this.name = name;
    // Its own process group keeps Ctrl-C from reaching the node twice. This process forwards the signal.
    this.#child = spawn(process.execPath, [FLOWBUS, 'start', '--json', '--node', name, ...flags], {
      stdio: ['ignore', 'pipe', 'inherit'],
      detached: true,
    });
    this.ended = once(this.#child, 'exit').then(([code, signal]) => {
      this.#exit = signal === null ? `with exit code ${code}` : `by ${signal}`;
    });
  }

  /** How the node ended, or null while it runs. */
  get exit(): string | null {
    return this.#exit;
  }

  /** Rejects if the node ends before it is ready. */
  async ready(): Promise<Ready> {
    const lines = createInterface({ input: this.#child.stdout! });
    const line = await Promise.race([once(lines, 'line'), this.ended]);
    if (line === undefined) throw new Error(`${this.name} ended ${this.#exit}; its log is above`);
    return JSON.parse(line[0]) as Ready;
  }

  async stop(signal: NodeJS.Signals): Promise<void> {
    if (this.#exit !== null) return;
    this.#child.kill(signal);
    const timer = setTimeout(() => this.#child.kill('SIGKILL'), KILL_TIMEOUT);
    await this.ended;
    clearTimeout(timer);
  }
}

/** Returns the port `at` places after `first`. Port 0 stays 0, which means any free port. */
function port(first: number, at: number): string {
  return String(first === 0 ? 0 : first + at);
}

function startNode(
  number: number,
  { port: first, shards, dataDir, replicas }: Options,
  seed: string | undefined,
): LocalNode {
  const name = `node-${number}`;
  const flags = ['--port', port(first, number - 1), '--mesh-port', port(first, MESH_ABOVE + number - 1)];
  flags.push('--shards', String(shards), '--log-level', 'warn', '--stop-delay', '0', '--announce', 'auto');
  flags.push('--data-dir', join(dataDir, name), '--replicas', String(replicas));
  if (seed !== undefined) flags.push('--join', seed);
  return new LocalNode(name, flags);
}

function announce(options: Options, ready: readonly Ready[]): void {
  if (options.json) {
    console.log(JSON.stringify({ event: 'ready', nodes: ready }));
    return;
  }
  console.log(`A cluster of ${ready.length} nodes on this machine, with its data in ${options.dataDir}:\n`);
  for (const { node, url, mesh } of ready) console.log(`  ${node.padEnd(8)} ${url}  --join ${mesh[0]}`);
  const [first, last] = [ready[0].url, ready[ready.length - 1].url];
  console.log(`\nTry in other terminals:
  npx flowbus cluster --url ${first}
  npx flowbus sub 'demo.**' --url ${last}
  npx flowbus pub demo.hello '{"hi":1}' --url ${first}
\nCtrl-C stops the cluster.`);
}

async function run(count: number, options: Options): Promise<number> {
  const nodes: LocalNode[] = [];
  let stopping: Promise<unknown> | null = null;
  const stop = (signal: NodeJS.Signals): void => {
    stopping ??= Promise.all(nodes.map((node) => node.stop(signal)));
  };
  process.on('SIGINT', () => stop('SIGINT'));
  process.on('SIGTERM', () => stop('SIGTERM'));
  process.on('SIGHUP', () => stop('SIGHUP'));
  try {
    const start = (number: number, seed?: string): Promise<Ready> => {
      const node = startNode(number, options, seed);
      nodes.push(node);
      return node.ready();
    };
    const first = await start(1);
    const [seed] = first.mesh;
    if (seed === undefined) throw new Error('node-1 is not listening for other nodes; its log is above');
    const others = Array.from({ length: count - 1 }, (_, i) => start(i + 2, seed));
    announce(options, [first, ...(await Promise.all(others))]);
  } catch (error) {
    if (stopping === null)
      console.error(`cluster-local: ${error instanceof Error ? error.message : String(error)}`);
    stop('SIGTERM');
    await stopping;
    return 1;
  }
  for (const node of nodes)
    node.ended.then(() => {
      if (stopping === null)
        console.error(`cluster-local: ${node.name} ended ${node.exit}; the other nodes keep running`);
    });
  await Promise.all(nodes.map(({ ended }) => ended));
  return nodes.every(({ exit }) => exit === 'with exit code 0') ? 0 : 1;
}

function between(least: number, most: number): (value: string) => number {
  return (value) => {
    const number = /^\d{1,5}$/.test(value) ? Number(value) : Number.NaN;
    if (number >= least && number <= most) return number;
    throw new InvalidArgumentError(`It must be a whole number from ${least} to ${most}.`);
  };
}

const program = new Command('cluster-local')
  .description('Start a cluster of several nodes on this machine, until Ctrl-C or SIGTERM.')
  .argument('[nodes]', 'number of nodes', between(2, MAX_NODES), 3)
  .addOption(
    new Option(
      '--port <number>',
      `port of the first node; the others count up, and mesh ports are ${MESH_ABOVE} higher; 0 picks free ones`,
    )
      .argParser(between(0, 60_000))
      .default(8081),
  )
  .addOption(new Option('--shards <number>', 'shards per node').argParser(between(1, 60)).default(1))
  .addOption(
    new Option(
      '--data-dir <path>',
      'directory in which each node gets its own data directory; by default a folder in .flowbus/',
    ).env('FLOWBUS_DATA_DIR'),
  )
  .addOption(
    new Option(
      '--replicas <number>',
      'nodes that store each assured message; by default 2 from three nodes on',
    ).argParser(between(1, 2)),
  )
  .option('--json', 'print one JSON line when all nodes are ready, for scripts')
  .exitOverride();

try {
  program.parse();
} catch (error) {
  process.exit(error instanceof CommanderError && error.exitCode === 0 ? 0 : 2);
}
const count = program.processedArgs[0] as number;
const given = program.opts<Omit<Options, 'dataDir' | 'replicas'> & Partial<Options>>();
const dataDir = given.dataDir || checkoutDataDir(given.port, count);
const replicas = given.replicas ?? (count < NODES_FOR_FAILOVER ? 1 : 2);
process.exit(await run(count, { ...given, dataDir, replicas }));
