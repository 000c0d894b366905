/** Carries out what people ask of the acting node: an action, an approval or an undo. */
import { FlowbusError } from '../../../lib/errors.js';
import { counted, showDuration } from '../../../lib/telemetry/format.js';
import { describeSubject, isOpen, isSameSubject, type Subject } from '../../../lib/telemetry/recovery.js';
import type { Command, KeptEntry } from '../../live/control/queries/recovery.js';
import type { Sighting } from '../../live/control/recovery-views.js';
import { ACTIONS, describeActions, describeUndo, pauseLeft, runningOn } from './actions.js';
import { advanced, begun, ended } from './progress.js';
import type { RecoveryRecord } from './record.js';
import type { Supervisors } from './supervisors.js';

/** Actions of people that may be in force at once. The record cannot drop an open entry. */
const MAX_OPEN_ACTIONS = 200;

export class Commands {
  readonly #record: RecoveryRecord;
  readonly #supervisors: Pick<Supervisors, 'has' | 'mostWorkers'>;

  constructor(record: RecoveryRecord, supervisors: Pick<Supervisors, 'has' | 'mostWorkers'>) {
    this.#record = record;
    this.#supervisors = supervisors;
  }

  /** Throws NOT_FOUND. */
  find(id: string): KeptEntry {
    const entry = this.#record.get(id);
    if (entry !== undefined) return entry;
    throw new FlowbusError('NOT_FOUND', `The record has no entry ${id}. "flowbus recovery ls" lists them.`);
  }

  /**
   * Repeating an action that is open gives its entry again, with the new time. With other values, it replaces the
   * open one. Throws UNKNOWN_AGENT, NOT_FOUND or CANNOT_ACT.
   */
  act(command: Command, seen: Sighting, now: number): KeptEntry {
    const { subject, action, duration, why, by } = command;
    const record = this.#record;
    const what = describeActions([action], subject);
    const until = duration === null ? null : now + duration;
    const actions = record.open.filter(({ kind }) => kind === 'action');
    const earlier = actions.find(
      (entry) => isSameSubject(entry.subject, subject) && entry.steps[0].action === action.action,
    );
    if (earlier?.what === what) return record.change(earlier, { until });
    if (earlier === undefined) this.#checkTurn(subject);
    this.#check(command, seen, now);
    if (earlier !== undefined) record.change(earlier, ended('undone', `${by} has replaced it.`, now));
    else if (actions.length >= MAX_OPEN_ACTIONS)
      throw cannotAct(`${MAX_OPEN_ACTIONS} actions are in force already. Undo some of them first.`);
    const steps = begun([{ ...action, state: 'waiting' }], seen, now);
    const entry = record.add({ kind: 'action', state: 'running', subject, why, what, by, until, ...steps });
    const change = advanced(entry, { ...seen, isTroubled: false }, now);
    return change === null ? entry : record.change(entry, change);
  }

  /** A second approval changes nothing. Throws CANNOT_ACT. */
  approve(entry: KeptEntry, seen: Sighting, by: string, now: number): KeptEntry {
    if (entry.kind !== 'plan') throw cannotAct(`The entry ${entry.id} is no proposal.`);
    if (!isOpen(entry)) throw cannotAct(`The plan ${entry.id} has ended. ${entry.outcome}`);
    if (entry.state !== 'proposed') return entry;
    this.#checkTurn(entry.subject);
    return this.#record.change(entry, { by, ...begun(entry.steps, seen, now) });
  }

  /** A second undo changes nothing. Throws CANNOT_UNDO. */
  undo(entry: KeptEntry, by: string, now: number): KeptEntry {
    const { id, state, steps, outcome } = entry;
    if (state === 'undone' || state === 'dismissed') return entry;
    if (state === 'proposed')
      return this.#record.change(entry, ended('dismissed', `${by} has dismissed it.`, now));
    if (describeUndo(entry) !== null)
      return this.#record.change(entry, ended('undone', `${by} has undone it.`, now));
    if (steps.length === 0)
      throw new FlowbusError('CANNOT_UNDO', `The entry ${id} only reports what happened.`);
    const reason = isOpen(entry)
      ? `A ${steps.at(-1)!.action} cannot be taken back.`
      : `It has ended. ${outcome}`;
    throw new FlowbusError('CANNOT_UNDO', `It is too late to undo ${id}. ${reason}`);
  }

  #checkTurn(subject: Subject): void {
    const running = runningOn(this.#record.open, subject);
    if (running !== undefined)
      throw cannotAct(
        `The entry ${running.id} is still running: ${running.what} Wait for its end, or undo it.`,
      );
  }

  #check({ subject, action: { action, count = 0 } }: Command, seen: Sighting, now: number): void {
    const name = describeSubject(subject);
    const isSupervised = subject.kind === 'agent' && this.#supervisors.has(subject.name);
    const mostWorkers = subject.kind === 'capability' ? this.#supervisors.mostWorkers(subject.name) : null;
    if (seen.state === 'unknown' && !isSupervised && mostWorkers === null)
      throw new FlowbusError(
        subject.kind === 'agent' ? 'UNKNOWN_AGENT' : 'NOT_FOUND',
        `There is no ${name}.`,
      );
    if (action === 'reset' && seen.state !== 'present')
      throw new FlowbusError('UNKNOWN_AGENT', `The ${name} is not connected.`);
    if (action === 'restart' && !isSupervised)
      throw cannotAct(
        `No supervisor runs the ${name}. Start it with "flowbus supervise", or reset its connection.`,
      );
    if (subject.kind === 'node' && seen.state !== 'present') throw cannotAct(`The ${name} does not answer.`);
    if (subject.kind === 'node' && count > seen.most)
      throw cannotAct(`The ${name} has at most ${counted(seen.most, 'shard')}. Raise its setting shards.`);
    if (mostWorkers !== null && count > Math.max(mostWorkers, seen.count))
      throw cannotAct(
        `The supervisors of ${name} run at most ${counted(mostWorkers, 'worker')}. Raise --max.`,
      );
    // A person may repeat at once what can be undone.
    const pause = ACTIONS[action].lasts ? 0 : pauseLeft(this.#record.entries, subject, action, now);
    if (pause > 0)
      throw cannotAct(`The ${name} has just had a ${action}. Try again in ${showDuration(pause)}.`);
  }
}

function cannotAct(message: string): FlowbusError {
  return new FlowbusError('CANNOT_ACT', message);
}
