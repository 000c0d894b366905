/** Logs the changes of roles and the refused requests of a shard. A lost node can cause thousands, so both are bounded. */
import type { Logger } from '../../../lib/telemetry/log.js';
import type { StageChange } from '../mailboxes/copy-stage.js';
import { isPossible, type RoleChange } from '../mailboxes/role.js';
import type { Refusal } from './requests.js';

const INTERVAL = 10_000;
/** The lines of one interval. Homes repeat a refused request twice a second, so few of those say enough. */
const MAX_LINES = { changes: 200, refusals: 5 };

export class ReplicationLog {
  readonly #log: Pick<Logger, 'info' | 'error'>;
  #counts = { changes: 0, refusals: 0 };
  #intervalBegan = 0;

  constructor(log: Pick<Logger, 'info' | 'error'>) {
    this.#log = log;
  }

  changed(change: RoleChange): void {
    if (++this.#counts.changes > MAX_LINES.changes) return;
    const text = `the home of ${change.mailbox} is now ${change.to}: ${change.cause}`;
    if (isPossible(change)) this.#log.info(change, text);
    else this.#log.error({ ...change, code: 'INTERNAL' }, `${text}, which should be impossible`);
  }

  /** The possible changes of a copy's stage are too many to log. */
  impossible(change: StageChange): void {
    if (++this.#counts.changes > MAX_LINES.changes) return;
    const { mailbox, from, to } = change;
    const text = `the copy of ${mailbox} went from ${from} to ${to}, which should be impossible`;
    this.#log.error({ ...change, code: 'INTERNAL' }, text);
  }

  refused(refusal: Refusal): void {
    if (++this.#counts.refusals > MAX_LINES.refusals) return;
    const { peer, mailbox, request, cause } = refusal;
    const what =
      request === 'standby'
        ? `node ${peer} keeps no standby`
        : `refused a request of node ${peer} for the copy`;
    this.#log.info(refusal, `${what} of ${mailbox}: ${cause}`);
  }

  /** Called periodically, with the monotonic time (ms). */
  check(now: number): void {
    if (now - this.#intervalBegan < INTERVAL) return;
    const changes = Math.max(0, this.#counts.changes - MAX_LINES.changes);
    const refusals = Math.max(0, this.#counts.refusals - MAX_LINES.refusals);
    if (changes + refusals > 0)
      this.#log.info(
        { changes, refusals },
        `${changes} more changes of roles and ${refusals} more refusals were not logged`,
      );
    this.#counts = { changes: 0, refusals: 0 };
    this.#intervalBegan = now;
  }
}
