/** What the clients of a cluster saw, and the rules that it must satisfy. All times are on one clock. */

export interface SeenStep {
  /** Missing if the client knows that the step is stored, but not where. */
  readonly n?: number;
  readonly kind: string;
  readonly text: string;
}

interface Call {
  readonly client: string;
  /** The task's address. */
  readonly task: string;
  readonly began: number;
  readonly ended: number;
}

/** A call that succeeded. Whatever it showed counts as acked. */
export interface Sighting extends Call {
  /** Missing for a worker, which sees no record. */
  readonly record?: { readonly createdAt: number; readonly state: string; readonly steps: number };
  readonly steps: readonly SeenStep[];
}

export interface FinalTask {
  readonly createdAt: number;
  readonly steps: readonly SeenStep[];
}

export class ClientHistory {
  sightings: Sighting[] = [];
  /** The calls that got UNKNOWN_TASK. */
  denials: Call[] = [];
  ackedJobs = new Set<string>();
  receivedJobs = new Set<string>();
  /** The tasks and jobs that a client of `node` has submitted at `began`, and that the bus has served. */
  completed: { mailbox: string; node: string; began: number }[] = [];
  /** The tasks by address, as read after the last fault. */
  final = new Map<string, FinalTask>();
}

export interface Violation {
  readonly rule: 'lost' | 'contradicted' | 'stale' | 'denied';
  readonly detail: string;
}

export function violationsOf(history: ClientHistory): Violation[] {
  const violations: Violation[] = [];
  const report = (rule: Violation['rule'], evidence: object): void =>
    void violations.push({ rule, detail: JSON.stringify(evidence) });

  for (const job of history.ackedJobs) if (!history.receivedJobs.has(job)) report('lost', { job });

  const byTask = new Map<string, Sighting[]>();
  for (const seen of history.sightings) {
    if (!byTask.has(seen.task)) byTask.set(seen.task, []);
    byTask.get(seen.task)!.push(seen);
  }
  const before = ({ task, began }: Call): Sighting[] =>
    byTask.get(task)?.filter(({ ended }) => ended < began) ?? [];

  for (const seen of history.sightings) {
    const final = history.final.get(seen.task);
    const rule = conflictOf(seen, final);
    if (rule !== null) report(rule, { seen, lastSteps: final?.steps.slice(-8) });
    const shown = seen.record?.steps ?? Number.POSITIVE_INFINITY;
    const ack = before(seen).find(({ record }) => record !== undefined && record.steps > shown);
    if (ack !== undefined) report('stale', { seen, ack });
  }
  for (const denial of history.denials) if (before(denial).length > 0) report('denied', denial);
  return violations;
}

function conflictOf({ record, steps }: Sighting, final?: FinalTask): 'lost' | 'contradicted' | null {
  if (final === undefined) return 'lost';
  if (record !== undefined) {
    // A repeated submission has made the task anew.
    if (record.createdAt !== final.createdAt) return 'lost';
    if (record.steps > final.steps.length) return 'lost';
    const isFinalEnd = record.steps === final.steps.length && record.state === final.steps.at(-1)?.kind;
    if (['done', 'failed', 'cancelled'].includes(record.state) && !isFinalEnd) return 'contradicted';
  }
  for (const { n, kind, text } of steps) {
    const candidates = final.steps.filter((step) => n === undefined || step.n === n);
    if (!candidates.some((step) => step.kind === kind && step.text === text))
      return n === undefined ? 'lost' : 'contradicted';
  }
  return null;
}

/** The mailboxes for which none of the `sides` has completed, on each of its nodes, work that began after `since`. */
export function stalledMailboxes(
  { completed }: ClientHistory,
  mailboxes: readonly string[],
  sides: readonly (readonly string[])[],
  since: number,
): string[] {
  const recent = completed.filter(({ began }) => began > since);
  return mailboxes.filter((name) => {
    const served = new Set(recent.filter(({ mailbox }) => mailbox === name).map(({ node }) => node));
    return !sides.some((side) => side.length > 0 && side.every((node) => served.has(node)));
  });
}
