/** `npm run demo` starts a broker and many agents, gives them real work, and checks the result. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Command, CommanderError, InvalidArgumentError, Option } from 'commander';
import { type Agent, type ConnectOptions, connect } from '../../lib/client/index.js';
import { makeConfig } from '../../lib/config/index.js';
import { sleep } from '../../lib/repeating.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { type RunningNode, startNode } from '../../shards/primary/processes/primary.js';
import { CommandError, Exit, failureLine, failureOf } from '../cli/exit.js';
import { Output } from '../cli/output.js';
import { dashboardUrl, OPS_ROUTES } from '../routes.js';
import { COORDINATOR, Coordinator, findWorkers } from './coordinator.js';
import { type Corpus, type CorpusPiece, piecesOf, readCorpus } from './corpus.js';
import { addCount, type Count, countWords, differenceOf, emptyCount, topWords } from './count.js';
import { Collection, type CrashReport, publishPieces } from './crash.js';
import { Crews, workerNames } from './crews.js';
import { Monitor } from './monitor.js';
import { JOBS_MAILBOX, Office } from './office.js';
import { reportPlans, type Say } from './proposals.js';
import { type DemoReport, progressLine, resultLines, startLines } from './report.js';

/** dist/ops/demo/main.js → the packages beside the checkout's sources. */
const NODE_MODULES = fileURLToPath(new URL('../../../node_modules', import.meta.url));

/** How long all workers together may take to appear in the directory (ms). */
const APPEARING = 10_000;

/** How long to wait for the monitor to see the last status, and how often to check (ms). */
const LAST_STATUS = 2000;
const LOOK = 10;

/** The demo fails after this many milliseconds. */
const DEADLINE = 55_000;

/** Milliseconds that the broker has to drain. */
const DRAIN_TIMEOUT = 2000;

/** The number of progress lines. */
const STEPS = 10;

const TOP = 10;

interface DemoOptions {
  workers: number;
  processes: number;
  corpus: string;
  timeout: number;
  stuck: number;
  stay?: boolean;
  json?: boolean;
}

function integer(least: number, most: number): (text: string) => number {
  return (text) => {
    const value = /^\d{1,9}$/.test(text) ? Number(text) : Number.NaN;
    if (value >= least && value <= most) return value;
    throw new InvalidArgumentError(`It must be a whole number from ${least} to ${most}.`);
  };
}

const EXAMPLES = `
Examples:
  npm run demo
  npm run demo -- --workers 200 --processes 8
  npm run demo -- --stuck 2 --timeout 500
  npm run demo -- --stuck 2 --stay

Exit codes: 0 correct result, or Ctrl-C with --stay · 1 wrong result or failure · 2 wrong arguments · 130 interrupted`;

function commandLine(): Command {
  return (
    new Command('demo')
      .description(
        'Start a broker, let agents count the words of the texts under node_modules, and check the result.',
      )
      .addOption(new Option('--workers <n>', 'agents that count').argParser(integer(1, 1000)).default(50))
      .addOption(
        new Option('--processes <n>', 'processes that hold the workers').argParser(integer(1, 64)).default(5),
      )
      .addOption(
        new Option('--corpus <folder>', 'folder that holds the texts').default(NODE_MODULES, 'node_modules'),
      )
      .addOption(
        new Option('--timeout <ms>', 'how long a worker may take for a piece')
          .argParser(integer(10, 60_000))
          .default(5000),
      )
      .addOption(
        new Option(
          '--stuck <n>',
          'workers that take pieces and never answer; other workers then get those pieces',
        )
          .argParser(integer(0, 1000))
          .default(0),
      )
      .addOption(
        new Option(
          '--stay',
          'instead of counting, keep the bus busy until Ctrl-C, and print the address of the dashboard',
        ).conflicts(['processes', 'corpus', 'timeout']),
      )
      .option('--json', 'one JSON object with the result instead of the text')
      .addHelpText('after', EXAMPLES)
      .allowExcessArguments(false)
      // main prints errors, so Commander must not.
      .configureOutput({ outputError: () => {} })
      .exitOverride()
  );
}

function load(folder: string): { corpus: Corpus; pieces: CorpusPiece[] } {
  let corpus: Corpus;
  try {
    corpus = readCorpus(folder);
  } catch (cause) {
    const why = cause instanceof Error ? cause.message : String(cause);
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      `the corpus cannot be read (${why})`,
      'Name a folder with --corpus.',
    );
  }
  const pieces = piecesOf(corpus);
  if (pieces.length > 0) return { corpus, pieces };
  throw new CommandError(
    Exit.usage,
    'BAD_OPTION',
    `there are no *.md and no LICENSE* files in ${folder}`,
    'Name a folder that has such files with --corpus.',
  );
}

/** Tracks everything that must be stopped at the end, including parts that are still starting. */
class Scene {
  #node: Promise<RunningNode> | null = null;
  /** The temporary directory for the broker's journals. */
  #dataDir: string | null = null;
  #crews: Crews | null = null;
  readonly #agents: Promise<Agent>[] = [];
  readonly #ending = new AbortController();

  get ended(): AbortSignal {
    return this.#ending.signal;
  }

  startNode(): Promise<RunningNode> {
    this.#dataDir = mkdtempSync(join(tmpdir(), 'flowbus-demo-'));
    const config = makeConfig({
      port: 0,
      logLevel: 'warn',
      drainTimeout: DRAIN_TIMEOUT,
      dataDir: this.#dataDir,
    });
    this.#node = startNode(config, createLogger(config), { routes: OPS_ROUTES });
    return this.#node;
  }

  agent(url: string, agentId: string): Promise<Agent> {
    return this.join(url, { agentId, agentType: agentId, mailbox: agentId === COORDINATOR });
  }

  join(url: string, options: ConnectOptions): Promise<Agent> {
    this.#check();
    const agent = connect(url, options);
    this.#agents.push(agent);
    return agent;
  }

  startCrews(crews: Crews): Promise<void> {
    this.#check();
    this.#crews = crews;
    return crews.start();
  }

  async end(): Promise<void> {
    this.#ending.abort();
    for (const agent of await Promise.allSettled(this.#agents)) {
      if (agent.status === 'fulfilled') await agent.value.close();
    }
    await this.#crews?.end();
    const [node] = await Promise.allSettled([this.#node]);
    if (node.status === 'fulfilled') await node.value?.stop();
    if (this.#dataDir !== null) rmSync(this.#dataDir, { recursive: true, force: true });
  }

  #check(): void {
    if (this.ended.aborted) throw new Error('The demo is over.');
  }
}

async function play(scene: Scene, options: DemoOptions, output: Output): Promise<DemoReport> {
  const began = performance.now();
  const { corpus, pieces } = load(resolve(options.corpus));
  const { url, shards } = await scene.startNode();
  const processes = Math.min(options.processes, options.workers);
  const report: DemoReport = {
    ok: false,
    difference: null,
    node: { url, shards },
    corpus: {
      folder: resolve(options.corpus),
      files: corpus.files.length,
      bytes: corpus.bytes,
      leftOut: corpus.leftOut,
      tasks: pieces.length,
    },
    workers: options.workers,
    processes,
    totals: { words: 0, different: 0, lines: 0 },
    top: [],
    shares: [],
    crash: null,
    retries: 0,
    setAside: [],
    statuses: { messages: 0, workers: 0 },
    seconds: { start: 0, work: 0, single: 0 },
  };
  const print = (lines: readonly string[]): void => {
    if (!options.json) for (const line of lines) output.line(line);
  };
  print(startLines(report, output));

  const monitor = new Monitor(await scene.agent(url, 'monitor'));
  await monitor.watch();
  // Kill a worker about halfway through.
  const fatalPiece = Math.floor(pieces.length / 2);
  const crews = new Crews(url, options.workers, processes, options.stuck, fatalPiece);
  const agent = await scene.agent(url, COORDINATOR);
  await scene.startCrews(crews);
  const workers = await findWorkers(agent, options.workers, APPEARING);

  const started = performance.now();
  let step = 0;
  const coordinator = new Coordinator(agent, pieces, {
    timeout: options.timeout,
    onDone: (done, all) => {
      const reached = Math.floor((done / all) * STEPS);
      if (reached === step) return;
      step = reached;
      print([progressLine(done, all, monitor.workers, monitor.working)]);
    },
  });
  const outcome = await coordinator.run(workers);
  const worked = performance.now();

  // Each answered piece sends two status messages. The last ones may still be on their way.
  while (monitor.messages < 2 * pieces.length && performance.now() < worked + LAST_STATUS) await sleep(LOOK);

  const crash = await playCrash(agent, crews, pieces, fatalPiece);

  const checked = performance.now();
  const single = emptyCount();
  for (const { text } of corpus.files) addCount(single, countWords(text));
  const { count } = outcome;
  report.difference = differenceOf(count, single) ?? differenceOf(crash.count, single);
  report.crash = crash.report;
  report.ok = report.difference === null;
  report.totals = { words: count.total, different: count.words.size, lines: count.lines };
  report.top = topWords(count, TOP);
  report.shares = outcome.shares;
  report.retries = outcome.retries;
  report.setAside = outcome.setAside;
  report.statuses = { messages: monitor.messages, workers: monitor.workers };
  report.seconds = {
    start: (started - began) / 1000,
    work: (worked - started) / 1000,
    single: (performance.now() - checked) / 1000,
  };
  print(resultLines(report, output));
  return report;
}

/** Runs the same pieces again through mailboxes, and kills one worker. */
async function playCrash(
  agent: Agent,
  crews: Crews,
  pieces: readonly CorpusPiece[],
  fatalPiece: number,
): Promise<{ report: CrashReport; count: Count }> {
  const began = performance.now();
  const collection = new Collection(pieces);
  agent.on('message', (message) => collection.take(message));
  await publishPieces(agent, pieces);
  const victim = await crews.atFatalPiece;
  await crews.replace(victim);
  await collection.complete;
  const { heirs, redelivered, repeats, count } = collection;
  const report: CrashReport = {
    task: fatalPiece,
    worker: victim.worker,
    process: victim.process.pid ?? 0,
    heir: heirs.get(fatalPiece) ?? '',
    redelivered,
    repeats,
    seconds: (performance.now() - began) / 1000,
  };
  return { report, count };
}

/** Starts steady traffic, and says where to watch it. */
async function stay(scene: Scene, options: DemoOptions, output: Output): Promise<undefined> {
  if (options.stuck >= options.workers)
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      'no worker is left to do the work',
      'Keep --stuck below --workers.',
    );
  const { url } = await scene.startNode();
  const healthy = workerNames(options.workers);
  const stuck = healthy.splice(0, options.stuck);
  const say: Say = (text, facts) => {
    output.line(options.json ? JSON.stringify(facts) : text);
    output.flush();
  };
  const office = new Office(
    (agent) => scene.join(url, agent),
    scene.ended,
    (agentId) => say(`${agentId} was released, and works again.`, { event: 'released', agentId }),
  );
  await office.open(stuck, healthy);
  const dashboard = dashboardUrl(url);
  const lines = [
    `Dashboard: ${dashboard}#agents`,
    `Terminal:  npx flowbus agents --slow --url ${url}`,
    '',
    `${options.workers} workers share the jobs of ${JOBS_MAILBOX}.`,
    ...(stuck.length === 0
      ? []
      : [`Stuck workers: ${stuck.length}. The bus finds them, and proposes a plan for each.`]),
    'Ctrl-C ends the demo.',
  ];
  say(lines.join('\n'), { event: 'ready', dashboard, url, mailbox: JOBS_MAILBOX, stuck });
  void reportPlans(url, scene.ended, say);
}

/** `cause` rejects when the demo must stop: at a signal, or at the deadline. */
function interruption(): { cause: Promise<never>; liftDeadline(): void; over(): void } {
  let timer: NodeJS.Timeout | undefined;
  let onSignal = (): void => {};
  const cause = new Promise<never>((_, reject) => {
    onSignal = () =>
      reject(new CommandError(Exit.interrupted, 'INTERRUPTED', 'interrupted', 'Start it again.'));
    process.on('SIGINT', onSignal);
    process.on('SIGTERM', onSignal);
    timer = setTimeout(
      () =>
        reject(
          new CommandError(
            Exit.failed,
            'TIMEOUT',
            `not done after ${DEADLINE} ms`,
            'Check whether the machine is busy.',
          ),
        ),
      DEADLINE,
    );
  });
  // The rejection may come when nothing awaits it any more.
  cause.catch(() => {});
  return {
    cause,
    liftDeadline: () => clearTimeout(timer),
    over: () => {
      clearTimeout(timer);
      process.off('SIGINT', onSignal);
      process.off('SIGTERM', onSignal);
    },
  };
}

async function main(): Promise<number> {
  const output = new Output();
  const command = commandLine();
  try {
    command.parse();
  } catch (error) {
    if (error instanceof CommanderError && error.exitCode === 0) return Exit.ok;
    const failure = failureOf(error);
    output.notice(failureLine(failure, process.argv.includes('--json')));
    return failure.exit;
  }
  const options = command.opts<DemoOptions>();
  const scene = new Scene();
  const { cause, liftDeadline, over } = interruption();
  const playing = options.stay ? stay(scene, options, output) : play(scene, options, output);
  try {
    const report = await Promise.race([playing, cause]);
    if (report === undefined) {
      liftDeadline();
      await cause.catch(() => {});
      return Exit.ok;
    }
    if (options.json) output.line(JSON.stringify(report));
    return report.ok ? Exit.ok : Exit.failed;
  } catch (error) {
    const failure = failureOf(error);
    output.notice(failureLine(failure, options.json ?? false));
    return failure.exit;
  } finally {
    // An unfinished run fails when its agents are closed.
    playing.catch(() => {});
    await scene.end();
    over();
    output.flush();
  }
}

process.exitCode = await main();
