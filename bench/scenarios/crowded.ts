/** Compares live latency on a full broker that does its chores with the same broker when empty. */
import { availableParallelism } from 'node:os';
import { Option } from 'commander';
import { LEAD_TIME, lengthOf, type Measure, meterOn, SECONDS, steadySetup, TIMEOUT } from '../bystanders.js';
import { now, sleep } from '../clock.js';
import type { CrowdSize } from '../crowd.js';
import { integer } from '../flags.js';
import type { Role } from '../role.js';
import type { CrowdOperations } from '../roles/crowd.js';
import { Cases, type CommonOptions, type FigureShape, type Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';

/**
 * V8 shrinks the heap of a new process once, 8 to 16 s after its start. That can quadruple the P99 of the empty
 * broker, and would flatter every ratio. So the warm-up lasts this long (s).
 */
const SETTLING = 20;
/**
 * The two agents rest while a case is prepared, and V8 then compiles their code again. So each case gets
 * this share of the warm-up first.
 */
const RUN_UP_SHARE = 0.1;
/** A silent node is declared dead after about 8 s. That case runs this much longer (ms). */
const FAILURE_DETECTION = 8000;
/** A journal is compacted when it holds twice its live bytes plus this slack. */
const JOURNAL_SLACK = 64 * 1024 * 1024;
/** This fraction of the messages is added and expires at once. Storing one may take STORE_TIME (ms). */
const EXPIRING_PART = 0.1;
const STORE_TIME = 0.1;
/** Milliseconds between two returning agents. */
const VISIT_INTERVAL = 100;
/** Milliseconds that the crowd may take to fill a broker. */
const FILL_TIMEOUT = 600_000;

const FIGURES: readonly FigureShape[] = [
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
  { name: 'max', unit: 'us' },
  { name: 'p99OverEmpty', unit: 'ratio' },
  { name: 'longTurns', unit: 'count' },
  { name: 'stolen', unit: 'percent' },
];

interface CrowdedOptions extends CommonOptions, CrowdSize {
  rate: number;
  only?: 'node' | 'cluster';
}

/**
 * Throws unless the chore that `measure` starts moves the metric in the direction of `sign`. The chore may
 * outlast the measurement: a compaction copies all live messages before the files shrink.
 */
async function expectChange(
  stage: Stage,
  metric: string,
  sign: 1 | -1,
  measure: () => Promise<void>,
): Promise<void> {
  const [before] = await stage.counters(metric);
  await measure();
  for (const end = now() + TIMEOUT; ; await sleep(LEAD_TIME)) {
    const [after] = await stage.counters(metric);
    if (Math.sign(after - before) === sign) return;
    if (now() > end) throw new Error(`${metric} went from ${before} to ${after}.`);
  }
}

/** The warm-up of a run (s), and that of each case (ms). */
function warmupsOf(options: CrowdedOptions): { warmup: number; runUp: number } {
  const warmup = options.warmup ?? SETTLING;
  return { warmup, runUp: 1000 * warmup * RUN_UP_SHARE };
}

function fill(
  crowd: Role<CrowdOperations>,
  { url }: Stage,
  { messages, mailboxes, values }: CrowdSize,
): Promise<void> {
  return crowd.ask('fill', { url, size: { messages, mailboxes, values } }, FILL_TIMEOUT);
}

async function onNode(stage: Stage, measure: Measure, options: CrowdedOptions): Promise<void> {
  await measure('empty');
  const crowd = await stage.role<CrowdOperations>('crowd');
  // The broker is still empty. So this case shows what any use of a core costs on this machine.
  await measure('busy neighbour', () => crowd.ask('spin', lengthOf(options), FILL_TIMEOUT));
  await fill(crowd, stage, options);
  await measure('full');

  const visits = { count: Math.ceil(lengthOf(options) / VISIT_INTERVAL), every: VISIT_INTERVAL };
  await measure('returning agents', () => crowd.ask('visit', visits, FILL_TIMEOUT));

  const expiring = Math.ceil(options.messages * EXPIRING_PART);
  const begin = now() + 1000 + expiring * STORE_TIME;
  const expiresAt = begin + warmupsOf(options).runUp + 8 * LEAD_TIME;
  await crowd.ask('addExpiring', { count: expiring, ms: expiresAt - now() }, FILL_TIMEOUT);
  await sleep(begin - now());
  await expectChange(stage, 'flowbus_mailbox_expired_total', 1, () => measure('expiry'));

  const [bytes] = await stage.counters('flowbus_journal_bytes');
  const ballast = 2 * (bytes + JOURNAL_SLACK * (options.shards ?? availableParallelism()));
  const paths = await crowd.ask('addBallast', ballast, FILL_TIMEOUT);
  const removeBallast = async (): Promise<void> => {
    for (const path of paths) {
      const response = await fetch(stage.url.replace(/^ws/, 'http') + path, { method: 'DELETE' });
      const text = await response.text();
      if (!response.ok) throw new Error(text);
    }
  };
  await expectChange(stage, 'flowbus_journal_bytes', -1, () => measure('compaction', removeBallast));
}

async function onCluster(stage: Stage, measure: Measure, options: CrowdedOptions): Promise<void> {
  await measure('empty cluster');
  await fill(await stage.role<CrowdOperations>('crowd'), stage, options);
  await expectChange(stage, 'flowbus_mailboxes', 1, () =>
    measure('lost node', async () => stage.killFar(), FAILURE_DETECTION),
  );
}

export const crowded: Scenario = {
  name: 'crowded',
  summary: 'live latency beside a million stored messages and their chores, against the empty broker',
  byDefault: false,
  flags: [
    new Option('--messages <n>', 'stored messages').argParser(integer(1000, 10_000_000)).default(1_000_000),
    new Option('--mailboxes <n>', 'mailboxes').argParser(integer(10, 65_000)).default(50_000),
    new Option('--values <n>', 'last values').argParser(integer(100, 1_000_000)).default(100_000),
    new Option('--rate <n>', 'live messages per second').argParser(integer(1, 1_000_000)).default(10_000),
    new Option('--only <part>', 'one node with its chores, or a cluster that loses a node').choices([
      'node',
      'cluster',
    ]),
  ],
  async run(options: CrowdedOptions, log) {
    const cases = new Cases('crowded', options, log);
    const play = (cluster: { secret: null } | null, script: typeof onNode): Promise<void> =>
      withData((data) =>
        onStage({ ...steadySetup(options, data), cluster }, async (stage) =>
          script(stage, await meterOn(stage, { ...options, ...warmupsOf(options) }, cases.keep), options),
        ),
      );
    for (let index = 0; index < options.runs; index++) {
      if (options.only !== 'cluster') await play(null, onNode);
      if (options.only !== 'node') await play({ secret: null }, onCluster);
    }
    const conditions = {
      'stored messages': options.messages,
      mailboxes: options.mailboxes,
      'last values': options.values,
      'live messages per s': options.rate,
      'measured s': options.seconds ?? SECONDS,
      shards: options.shards ?? 'one per core',
    };
    return cases.results(conditions, FIGURES);
  },
};
