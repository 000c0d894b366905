/** Measures the processor time that flowbus adds to the replay of a long conversation with an LLM. */
import { Option } from 'commander';
import { installedBuses, runBeside, type Task } from '../beside.js';
import { integer } from '../flags.js';
import type { ReplayOperations } from '../roles/replay.js';
import { accountOf, type CommonOptions, type Run, type Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';

/** How long a run may take (ms). */
const TIMEOUT = 600_000;

interface ReplayOptions extends CommonOptions {
  turns: number;
}

async function runReplay(stage: Stage, { turns }: ReplayOptions): Promise<Run> {
  const worker = await stage.role<ReplayOperations>('replay');
  const { same, edited, paid } = await worker.ask('replay', { url: stage.url, turns }, TIMEOUT);
  return {
    values: { handler: same.own, same: same.bus / same.own, edited: edited.bus / edited.own },
    // A call that is paid again counts as repeated.
    account: accountOf(turns, [paid]),
    notes: [],
  };
}

export const replay: Scenario = {
  name: 'replay',
  summary: "the processor time of flowbus in a long agent's replay, as a multiple of the handler's",
  byDefault: true,
  flags: [
    new Option('--turns <n>', 'calls of the LLM, each with 4 kB of tool output')
      .argParser(integer(1, 2000))
      .default(250),
  ],
  async run(options: ReplayOptions, log) {
    const task: Task = {
      name: `${options.turns} turns`,
      conditions: {},
      figures: [
        { name: 'handler', unit: 'ms' },
        { name: 'same', unit: 'ratio' },
        { name: 'edited', unit: 'ratio' },
      ],
      compared: [],
      without: [],
      run: (server) => withData((data) => onStage({ ...server, data }, (stage) => runReplay(stage, options))),
    };
    return runBeside('replay', task, await installedBuses(['flowbus'], options, log), options.runs, log);
  },
};
