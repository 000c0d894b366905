/** The supervisors that report to the acting node. A new acting node learns all of this from their next reports. */
import { FlowbusError } from '../../../lib/errors.js';
import { counted } from '../../../lib/telemetry/format.js';
import type { RecoveryEvent } from '../../../lib/telemetry/recovery.js';
import { type Assignment, type Crash, isWorker, workerName } from '../../../lib/telemetry/supervision.js';
import type { Orders } from '../../live/control/orders.js';
import type { SeenReport } from '../../live/control/queries/supervisors.js';
import type { RecoveryRecord } from './record.js';

const MAX_SUPERVISORS = 500;
/** A supervisor is forgotten after this long (ms) without a report. Its portion then goes to the others. */
export const SILENCE = 15_000;

type Sharer = Pick<SeenReport, 'id' | 'min' | 'max' | 'slots'>;

interface Known {
  readonly report: SeenReport;
  readonly at: number;
  /** Why it was last told to run as many workers. */
  readonly why: string;
}

export class Supervisors {
  readonly #record: Pick<RecoveryRecord, 'open' | 'note'>;
  readonly #now: () => number;
  readonly #known = new Map<string, Known>();

  constructor(record: Pick<RecoveryRecord, 'open' | 'note'>, now = (): number => performance.now()) {
    this.#record = record;
    this.#now = now;
  }

  /** Whether a supervisor can restart this agent. */
  has(agentId: string): boolean {
    return this.#live().some((report) => report.slots.some((slot) => isWorker(agentId, report, slot)));
  }

  /** The most workers that a capability can have with its supervisors. Null if it has none. */
  mostWorkers(capability: string): number | null {
    const crew = this.#crewOf(capability);
    return crew.length === 0 ? null : sum(crew, ({ max }) => max) + unsupervised(crew);
  }

  /** Throws LIMIT_REACHED. */
  heard(report: SeenReport, { workers, avoided }: Pick<Orders, 'workers' | 'avoided'>): Assignment {
    const { id, capability, load, slots, max } = report;
    const others = this.#crewOf(capability).filter((other) => other.id !== id);
    const before = this.#known.get(id);
    if (before === undefined && this.#known.size >= MAX_SUPERVISORS)
      throw new FlowbusError('LIMIT_REACHED', `A cluster may have ${MAX_SUPERVISORS} supervisors.`);
    const crew = [...others, report];
    const floor = workers.find((order) => order.capability === capability)?.count ?? 0;
    // Short tasks come and go between two reports. They keep a worker that runs already.
    const isInUse =
      slots.length > 0 && before !== undefined && before.report.load.nextOffset !== load.nextOffset;
    const total = Math.max(load.needed, floor, Number(isInUse));
    const slotOf = (agentId: string): number | undefined =>
      slots.find((slot) => isWorker(agentId, report, slot));
    const sharers = crew.filter((one) => one === report || !one.isFailing);
    const portion = portionOf(id, total - unsupervised(crew), sharers);
    const standIns =
      portion === 0 ? 0 : slots.filter((slot) => avoided.some((name) => isWorker(name, report, slot))).length;

    const cause = floor > load.needed ? 'A scale action asks for' : 'Its tasks need';
    this.#known.delete(id);
    this.#known.set(id, { report, at: this.#now(), why: `${cause} ${counted(total, 'worker')}.` });
    for (const crash of report.crashes) this.#record.note(crashEvent(report, crash));
    const scaling = before && scalingEvent(report, before);
    if (scaling) this.#record.note(scaling);

    const states = crew.flatMap((one) => one.states);
    return {
      wanted: Math.min(max, portion + standIns),
      fellows: states.length + unsupervised(crew),
      failing: states.filter((state) => state === 'stuck' || state === 'offline').length,
      restarts: this.#record.open.flatMap(({ id: entry, subject, steps }) => {
        const slot = subject.kind === 'agent' ? slotOf(subject.name) : undefined;
        const isDue = steps.some(({ action, state }) => action === 'restart' && state === 'running');
        return isDue && slot !== undefined ? { slot, entry } : [];
      }),
    };
  }

  /** The latest report comes last. */
  #crewOf(capability: string): SeenReport[] {
    return this.#live().filter((report) => report.capability === capability);
  }

  #live(): SeenReport[] {
    for (const [id, { at }] of this.#known) if (this.#now() - at > SILENCE) this.#known.delete(id);
    return Array.from(this.#known.values(), ({ report }) => report);
  }
}

/**
 * Divides `total` workers among supervisors, and returns the part of one. Each gets its `min`. Workers that run stay
 * where they are, and further ones go to the supervisor that has the fewest.
 */
function portionOf(id: string, total: number, sharers: readonly Sharer[]): number {
  const parts = sharers
    .map((sharer) => ({ ...sharer, count: sharer.min }))
    .sort((a, b) => (a.id < b.id ? -1 : 1));
  let left = total - sum(parts, ({ count }) => count);
  for (const limitOf of [({ slots, max }: Sharer) => Math.min(slots.length, max), ({ max }: Sharer) => max]) {
    const highest = Math.max(...parts.map(limitOf));
    for (let level = 0; level < highest && left > 0; level++)
      for (const part of parts) {
        if (left <= 0 || part.count !== level || level >= limitOf(part)) continue;
        part.count++;
        left--;
      }
  }
  return parts.find((part) => part.id === id)!.count;
}

function unsupervised(crew: readonly SeenReport[]): number {
  return Math.max(0, crew.at(-1)!.load.takers - sum(crew, ({ load }) => load.ownTakers));
}

function sum<Item>(items: readonly Item[], countOf: (item: Item) => number): number {
  return items.reduce((total, item) => total + countOf(item), 0);
}

function crashEvent({ id, host }: SeenReport, { slot, kind, how, wait }: Crash): RecoveryEvent {
  const verb = { died: 'died', hung: 'hung', 'cannot-start': 'cannot start' }[kind];
  return {
    kind: 'crash',
    subject: { kind: 'agent', name: workerName(id, slot) },
    why: `The worker ${verb}. It ${how}.`,
    what: `Its supervisor on ${host} starts it again after ${wait / 1000} s.`,
  };
}

/** Reaching `min` and ending are no news. */
function scalingEvent(
  { capability, host, slots, min, max }: SeenReport,
  before: Known,
): RecoveryEvent | null {
  const [from, to] = [Math.max(min, before.report.slots.length), Math.max(min, slots.length)];
  if (from === to || max === 0) return null;
  const change =
    to > from ? `added ${counted(to - from, 'worker')}` : `drained ${counted(from - to, 'idle worker')}`;
  return {
    kind: 'workers',
    subject: { kind: 'capability', name: capability },
    why: before.why,
    what: `The supervisor on ${host} has ${change}, and runs ${to}.`,
  };
}
