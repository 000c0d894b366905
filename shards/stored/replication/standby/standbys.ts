/**
 * Keeps the standbys of this shard. A standby has the older messages of another node's large mailbox, so that the next
 * copy needs only the rest. It is a cache: no placement names it, and it is dropped whenever it is in the way.
 */
import { FlowbusError } from '../../../../lib/errors.js';
import { jittered } from '../../../../lib/repeating.js';
import type { Strides } from '../../../base/queues/chores.js';
import { C } from '../../../base/telemetry/counters.js';
import type { HomeRecord } from '../../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../../live/control/mailbox-notice.js';
import { END, MAX_RANGES } from '../../../live/control/queries/standbys.js';
import type { Answer, Query } from '../../../live/control/query.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { Journal } from '../../journal/journal.js';
import { gapsOf, type OffsetWindow } from '../../mailbox-queue/offset-index.js';
import type { Copy } from '../../mailboxes/copy.js';
import { unavailable } from '../../mailboxes/errors.js';
import { messageIdOf } from '../../mailboxes/message-id.js';
import type { Copies } from '../copies.js';
import { randomId } from '../placements.js';
import { digestWith } from './comparing.js';

/** Standbys leave this fraction of the journal free. With less, the limits of the node's own mailboxes would shrink. */
const FREE_FRACTION = 1 / 3;
/** A standby is dropped if no home has compared it for this long (ms). */
const ABANDONED = 60_000;
/** After a lack of room, no standby begins for up to this long (ms). */
const AFTER_NO_ROOM = 60_000;
/** A deleted task leaves its home within this time (ms). */
const DELETION_TIME = 1000;
/** An erasure waits this long (ms) for a standby's next comparison. Then the standby is dropped. */
const ERASURE_WAIT = 10_000;

/** `Relocation` describes each member. */
interface StandbysHost {
  readonly copies: Pick<Copies, 'isRetired' | 'create' | 'close'>;
  readonly takesPlacements: boolean;
  announce(add: MailboxNotice[], remove: number[]): void;
  secure(done: (isSafe: boolean) => void): void;
}

interface Standby {
  readonly copy: Copy;
  /** The latest query. It ends the work for an earlier one, and breaks the seal. Only a `feed` admits messages. */
  query: Query<'standby'>;
  seal: string | null;
  /** When the latest comparison began, and when the latest finished one did (monotonic ms). */
  askedAt: number;
  comparedAt: number;
}

export class Standbys {
  readonly #exchange: Exchange;
  readonly #host: StandbysHost;
  /** Both are bounded by MAX_MAILBOXES. */
  readonly #byMailbox = new Map<string, Standby>();
  readonly #byNumber = new Map<number, Standby>();
  #journal: Journal | null = null;
  #refusesUntil = Number.NEGATIVE_INFINITY;
  #erasureWaitsSince: number | null = null;

  constructor(exchange: Exchange, host: StandbysHost) {
    this.#exchange = exchange;
    this.#host = host;
  }

  open(journal: Journal): void {
    this.#journal = journal;
  }

  find(number: number): Copy | undefined {
    return this.#byNumber.get(number)?.copy;
  }

  /** The standby with this number, if it admits a message now. */
  findOpen(number: number): Copy | undefined {
    const standby = this.#byNumber.get(number);
    return standby?.query.purpose === 'feed' && this.#hasRoom(0) ? standby.copy : undefined;
  }

  of({ name, placement }: HomeRecord): Copy | undefined {
    const copy = this.#byMailbox.get(name)?.copy;
    return copy?.record.placement?.id === placement?.id ? copy : undefined;
  }

  *all(): Generator<Copy> {
    for (const { copy } of this.#byNumber.values()) yield copy;
  }

  /** Gives a standby up to become a copy, if it still has this seal. So only one home can claim it. */
  claim({ name }: HomeRecord, seal: string): Copy | undefined {
    const standby = this.#byMailbox.get(name);
    if (standby?.seal !== seal) return undefined;
    this.#unlist(standby);
    this.#exchange.counters[C.standbysClaimed]++;
    return standby.copy;
  }

  /** Rejects with JOURNAL_FULL, LIMIT_REACHED, NOT_FOUND or MAILBOX_UNAVAILABLE. */
  async answer(query: Query<'standby'>): Promise<Answer<'standby'>> {
    const { keeps, purpose, record } = query;
    const standby = this.of(record) ? this.#byMailbox.get(record.name)! : this.#begin(query);
    const { copy } = standby;
    const run = <T>(strides: Strides<T>): Promise<T> =>
      this.#exchange.chores.run('comparing a standby', whileLatest(standby, query, strides));
    standby.query = query;
    standby.seal = null;
    if (keeps.from === 0) standby.askedAt = this.#exchange.clock;
    // A failed write would take messages back after they were listed.
    if (purpose === 'seal' && !(await new Promise((resolve) => this.#host.secure(resolve))))
      throw new FlowbusError('JOURNAL_FULL');
    await run(this.#trim(copy, keeps));
    const has = copy.byOffset.window(keeps.from, keeps.to, MAX_RANGES);
    if (has.to === END) standby.comparedAt = standby.askedAt;
    if (has.to < END || purpose === 'feed') return { op: 'standby', has };
    return { op: 'standby', has, seal: await run(seal(standby)) };
  }

  #begin(query: Query<'standby'>): Standby {
    const { record, purpose, bytes } = query;
    const { copies } = this.#host;
    const { clock } = this.#exchange;
    if (purpose === 'seal' || copies.isRetired || !this.#host.takesPlacements)
      throw new FlowbusError('NOT_FOUND', 'The node keeps no standby of the mailbox.');
    // The mailbox was removed, and created again.
    const outdated = this.#byMailbox.get(record.name);
    if (outdated !== undefined) this.#drop(outdated);
    if (clock < this.#refusesUntil || !this.#hasRoom(bytes))
      throw new FlowbusError('JOURNAL_FULL', 'The node is short of journalSize, memory or disk.');
    const copy = copies.create(record);
    const standby = { copy, query, seal: null, askedAt: clock, comparedAt: clock };
    this.#byMailbox.set(record.name, standby);
    this.#byNumber.set(copy.number, standby);
    copy.write();
    this.#host.announce([copy.notice], []);
    return standby;
  }

  *#trim(copy: Copy, keeps: OffsetWindow): Strides {
    for (const [from, to] of gapsOf(keeps.ranges, keeps.from, keeps.to)) {
      for (let offset = copy.byOffset.next(from); offset < to; offset = copy.byOffset.next(offset)) {
        copy.gone(offset);
        this.#exchange.cycle.unsettle();
        yield;
      }
      yield;
    }
  }

  #hasRoom(bytes: number): boolean {
    const { room, size, disk } = this.#journal!;
    return room - bytes >= size * FREE_FRACTION && disk.canSpare(bytes) && !this.#exchange.memory.isShort;
  }

  /** Called periodically. */
  check(): void {
    const { clock } = this.#exchange;
    const { erasure } = this.#journal!;
    const since = erasure.isWaiting ? (this.#erasureWaitsSince ?? clock) : null;
    this.#erasureWaitsSince = since;
    erasure.isHeld = false;
    const lacksRoom = this.#byNumber.size > 0 && !this.#hasRoom(0);
    if (lacksRoom) this.#refusesUntil = clock + jittered(AFTER_NO_ROOM);
    // The newer half goes first. If all went, they would begin together again, and again not fit.
    let spared = lacksRoom ? this.#byNumber.size >> 1 : this.#byNumber.size;
    for (const standby of this.#byNumber.values()) {
      const mayHaveDeleted = since !== null && standby.comparedAt < since + DELETION_TIME;
      const isLate = clock - standby.askedAt > ABANDONED || (mayHaveDeleted && clock - since > ERASURE_WAIT);
      if (spared-- <= 0 || isLate || this.#host.copies.isRetired) this.#drop(standby);
      else erasure.isHeld ||= mayHaveDeleted;
    }
  }

  #drop(standby: Standby): void {
    this.#unlist(standby);
    this.#host.copies.close(standby.copy);
  }

  #unlist({ copy }: Standby): void {
    this.#byMailbox.delete(copy.record.name);
    this.#byNumber.delete(copy.number);
  }
}

/** A standby remembers ids only from here on. With the id of a message that it has removed, it could ack a retry and lose it. */
function* seal(standby: Standby): Strides<Answer<'standby'>['seal']> {
  const { byOffset, recent, catalog } = standby.copy;
  /** The messages of tasks have no id, so their frames can stay on the disk. */
  const others: number[] = [];
  let digest = 0;
  yield* byOffset.visitChecksums((offset, checksum) => {
    digest = digestWith(digest, offset, checksum);
    if (!catalog?.isOfTask(offset)) others.push(offset);
  });
  recent.clear();
  for (const offset of others) {
    const id = messageIdOf(byOffset.peek(offset)!);
    if (id !== null) recent.add(id);
    yield;
  }
  standby.seal = randomId();
  return { id: standby.seal, digest };
}

function* whileLatest<T>(standby: Standby, query: Query<'standby'>, strides: Strides<T>): Strides<T> {
  while (standby.query === query && !standby.copy.isEnded) {
    const stride = strides.next();
    if (stride.done) return stride.value;
    yield stride.value;
  }
  throw unavailable('The standby was dropped, or has got another query.');
}
