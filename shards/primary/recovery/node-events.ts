/** Writes to the record what a node does by itself: it scales shards, replaces processes, and takes over mailboxes. */
import { counted, sentence } from '../../../lib/telemetry/format.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';
import type { RecoveryRecord } from './record.js';

/** A takeover counts as complete when no shard has reported more of it for this long (ms). */
const TAKEOVER_QUIET = 1000;

export class NodeEvents {
  readonly #record: RecoveryRecord;
  readonly #node: string;
  /** The sums over all shards, by the lost node. */
  readonly #takeovers = new Map<string, { count: number; readonly timer: NodeJS.Timeout }>();

  constructor(record: RecoveryRecord, node: string) {
    this.#record = record;
    this.#node = node;
  }

  heard(event: EngineEvent): void {
    if (event.kind === 'copies') this.#addTakeovers(event.lost, event.count);
    else this.#record.note(event);
  }

  /** `reason` is a clause. */
  scaled(before: number, active: number, reason: string): void {
    const what = `Node ${this.#node} goes from ${before} to ${active} active shards.`;
    this.#record.note({
      kind: 'shards',
      subject: { kind: 'node', name: this.#node },
      why: sentence(reason),
      what,
    });
  }

  /** `engine` is a name such as `shard 2`. */
  replaced(engine: string, reason: string): void {
    this.#record.note({
      kind: 'process',
      subject: { kind: 'node', name: this.#node },
      why: sentence(`${engine} has ended (${reason})`),
      what: `Node ${this.#node} replaces ${engine} with a new process.`,
    });
  }

  #addTakeovers(lost: string, count: number): void {
    const sum = this.#takeovers.get(lost) ?? {
      count: 0,
      timer: setTimeout(() => this.#noteTakeover(lost), TAKEOVER_QUIET).unref(),
    };
    sum.count += count;
    sum.timer.refresh();
    this.#takeovers.set(lost, sum);
  }

  #noteTakeover(lost: string): void {
    const { count } = this.#takeovers.get(lost)!;
    this.#takeovers.delete(lost);
    this.#record.note({
      kind: 'takeover',
      subject: { kind: 'node', name: lost },
      why: `The mailboxes of node ${lost} are out of reach.`,
      what: `Copies on node ${this.#node} have taken over ${counted(count, 'mailbox', 'mailboxes')}.`,
    });
  }
}
