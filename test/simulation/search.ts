/** Runs seeds and prints their findings. Each exported function returns the exit status. */
import type { FindingKind } from './findings.js';
import { type Choice, draw, type Plan } from './plan.js';
import { formatFindings, formatPlan } from './report.js';
import { type Result, simulate } from './run.js';
import { shrink } from './shrink.js';

const NEW_SEEDS = 1_000_000_000;

export interface RunOptions {
  readonly choice: Choice;
  /** Indexes of the seed's actions to run. Defaults to all. */
  readonly actions?: readonly number[];
  /** The kinds of findings to report. */
  readonly kinds: readonly FindingKind[];
  /** The fault that was put back. */
  readonly relapse?: string;
}

export interface SearchOptions {
  /** The first seed. Defaults to a random one. */
  readonly from?: number;
  readonly runs: number;
  readonly seconds: number;
  /** The seconds allowed for shrinking a failing run. */
  readonly shrink: number;
  /** Whether the search goes on after a failing seed. */
  readonly keepsGoing: boolean;
}

async function run(
  seed: number,
  { choice, actions, kinds }: RunOptions,
  isTraced = false,
): Promise<[Plan, Result]> {
  const whole = draw(seed, choice);
  const plan = actions === undefined ? whole : { ...whole, actions: actions.map((i) => whole.actions[i]) };
  const result = await simulate(plan, isTraced);
  return [plan, { ...result, findings: result.findings.filter(({ kind }) => kinds.includes(kind)) }];
}

export async function repeat(seed: number, options: RunOptions, isTraced: boolean): Promise<number> {
  const [plan, { findings, fingerprint }] = await run(seed, options, isTraced);
  console.log(`seed ${seed}, scenario ${plan.scenario}, fingerprint ${fingerprint}`);
  console.log(formatPlan(plan));
  console.log(findings.length === 0 ? 'nothing found' : formatFindings(findings));
  return findings.length === 0 ? 0 : 1;
}

/** Tries seed after seed until one shows a fault, or with `keepsGoing` until a limit is reached. */
export async function search(options: RunOptions, limits: SearchOptions): Promise<number> {
  const from = limits.from ?? Math.floor(Math.random() * NEW_SEEDS);
  // Processor time lets a search try as many seeds on a busy machine.
  const began = process.cpuUsage();
  const passed = (): number => process.cpuUsage(began).user / 1e6;
  let runs = 0;
  let sent = 0;
  let heard = 0;
  const failed: number[] = [];
  while (runs < limits.runs && passed() < limits.seconds) {
    const seed = from + runs++;
    const [plan, result] = await run(seed, options);
    sent += result.sent;
    heard += result.heard;
    if (result.findings.length === 0) continue;
    const after = `found after ${passed().toFixed(1)} s and ${runs} runs`;
    console.log(`seed ${seed}, scenario ${plan.scenario}, ${after}:`);
    console.log(formatFindings(result.findings));
    if (limits.shrink > 0)
      await printShortest(seed, plan, result.findings[0].kind, options, limits.shrink * 1000);
    if (!limits.keepsGoing) return 1;
    failed.push(seed);
  }
  const messages = `${sent} messages published, ${heard} heard`;
  const outcome = failed.length === 0 ? 'nothing found' : `seeds ${failed.join(', ')} fail`;
  console.log(`${outcome}: ${runs} runs from seed ${from}, ${messages}, ${passed().toFixed(0)} s`);
  return failed.length === 0 ? 0 : 1;
}

async function printShortest(
  seed: number,
  plan: Plan,
  kind: FindingKind,
  { choice, relapse }: RunOptions,
  limit: number,
): Promise<void> {
  const shortest = await shrink(plan, kind, limit);
  const { findings } = await simulate(shortest);
  const { scenario, nodes, config } = shortest;
  console.log(`\nThe shortest run found: ${shortest.actions.length} of ${plan.actions.length} actions`);
  console.log(formatPlan(shortest));
  console.log(formatFindings(findings.filter((finding) => finding.kind === kind).slice(0, 1)));
  const times = draw(seed, choice).actions.map(({ at }) => at);
  const actions = shortest.actions.map(({ at }) => times.indexOf(at)).join(',');
  const put = relapse === undefined ? '' : ` --relapse ${relapse}`;
  const without = choice.without === undefined ? '' : ` --without ${choice.without.join(',')}`;
  const fsync = choice.fsync === undefined ? '' : ` --fsync ${choice.fsync}`;
  console.log(
    `\nTo repeat it: npm run simulate -- --seed ${seed} --scenario ${scenario} --nodes ${nodes} --shards ${config.shards}${without}${fsync} --actions ${actions}${put}`,
  );
}
