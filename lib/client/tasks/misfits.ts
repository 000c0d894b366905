/** In a rolling deploy, an input that does not fit this worker's schema may fit another's. _misfits.py has the same rules. */
import { MISFIT_PAUSES } from '../../wire/misfits.js';
import type { Step } from '../../wire/task.js';
import type { AgentRecord } from '../requests/directory.js';
import type { Host } from './durable/host.js';

/** How long (ms) a misfit waits for a worker that shows another JSON Schema in the directory. */
const PATIENCE = 300_000;
/** How long it waits for other workers. They may still differ in a rule that no JSON Schema shows. */
const SHORT_PATIENCE = 10_000;

type Refusal = Pick<Step, 'from' | 'at'>;
type Worker = Pick<AgentRecord, 'agentId' | 'since' | 'offers'>;

/** The workers' refusals of the input since a handler last had the task, oldest first. The last is this attempt's. */
export async function refusalsOf(attempt: Host): Promise<Refusal[]> {
  const { steps, worker, updatedAt } = attempt.record!;
  let refusals: Refusal[] = [];
  for (let after = 1; after < steps;) {
    const page = await attempt.read(['later', 'interrupted', 'suspended', 'retry'], after, 0);
    for (const step of page.steps) {
      if (step.kind === 'later' && MISFIT_PAUSES.includes(JSON.parse(new TextDecoder().decode(step.data)).ms))
        refusals.push(step);
      // The bus puts off a task that a worker has given back unseen.
      else if (step.kind !== 'later' || step.from !== 'flowbus') refusals = [];
    }
    after = page.after;
  }
  return [...refusals, { from: worker!, at: updatedAt }];
}

/** How long (ms) to put the task off, or null to fail it. */
export function pauseFor(
  capability: string,
  refusals: readonly Refusal[],
  workers: readonly Worker[],
): number | null {
  const own = refusals.at(-1)!;
  const schemaOf = (worker: Worker): string => JSON.stringify(worker.offers?.[capability]?.input);
  // A worker that has connected since its refusal may have new code.
  const refusers = workers.filter(
    ({ agentId, since }) =>
      agentId === own.from || refusals.some(({ from, at }) => from === agentId && at + 1 > since / 1000),
  );
  const refused = new Set(refusers.map(schemaOf));
  const mayTake = (worker: Worker): boolean =>
    !refusers.includes(worker) &&
    own.at - refusals[0].at < (refused.has(schemaOf(worker)) ? SHORT_PATIENCE : PATIENCE);
  // With equal pauses, tasks would keep their order, and each would meet the same worker again.
  const pauses = MISFIT_PAUSES.slice(0, refusals.length).slice(-3);
  return workers.some(mayTake) ? pauses[Math.floor(Math.random() * pauses.length)] : null;
}
