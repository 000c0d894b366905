/** Writes the messages of kept-table.ts, and those of the named budgets, which keep several for one key. */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { DELIVERY_MARGIN } from '../../../lib/wire/delivery.js';
import { LANE_NORMAL } from '../../../lib/wire/frame.js';
import { briefBytes } from '../../../lib/wire/slab.js';
import type { Body } from '../../../lib/wire/task.js';
import { TASK_EXTENSION } from '../../../lib/wire/task-mark.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { errorOfWrite } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { STORED_REFUSAL } from '../../stored/mailboxes/stored-limit.js';
import type { TaskServices } from '../index/task-index.js';
import type { KeptMark, KeptMemory } from './kept-memory.js';
import type { TaskParts } from './parts.js';

export interface KeptServices extends Pick<TaskServices, 'exchange' | 'writer'> {
  readonly keptMemory: KeptMemory;
  readonly parts: TaskParts;
  readonly isRestored: boolean;
}

export interface Kept {
  readonly home: Home;
  readonly stored: { readonly entry: MailboxEntry } | null;
  /** The message that is being stored. It has an `entry` once it has entered the mailbox. */
  pendingWrite: { readonly offset: number; entry: MailboxEntry | null } | null;
}

export class KeptWriter {
  readonly #tasks: KeptServices;
  readonly #frames: FrameWriter;

  constructor(tasks: KeptServices) {
    this.#tasks = tasks;
    this.#frames = new FrameWriter(tasks.exchange.settings.maxPayload - DELIVERY_MARGIN, briefBytes);
  }

  /**
   * Throws if the memory, the mailbox or the journal is full, and resolves when the message is safe. Without a `payer`, even a full mailbox takes it.
   * `onSettled` must index the message. It gets null if the journal has refused the message, or if that still waits for the copy.
   */
  write(
    kept: Kept,
    mark: KeptMark,
    { encoding, data }: Body,
    payer: string | null,
    onSettled: (entry: MailboxEntry | null, isRefused: boolean) => void,
  ): Promise<void> {
    const { writer, exchange, keptMemory } = this.#tasks;
    const { home } = kept;
    exchange.tick();
    const frame = this.#frames.publish({
      topic: home.notice.pattern,
      sender: 0,
      from: BUS_NAME,
      lane: LANE_NORMAL,
      encoding,
      payload: data,
      assured: true,
      extensions: {},
      ignorable: { type: TASK_EXTENSION, value: Buffer.from(JSON.stringify(mark)) },
    });
    const refusal = writer.refusalOfOwn(home, frame.length, payer === null ? 'step' : 'note');
    if (refusal !== null) throw errorOfWrite(home, refusal);
    if (kept.stored === null) keptMemory.checkRoom(mark, payer === null);
    const message = { from: payer ?? BUS_NAME, bytes: frame, start: 0, end: frame.length };
    if (home.storedLimit?.admits(home, message) === false)
      throw new FlowbusError('MAILBOX_FULL', STORED_REFUSAL);
    const write: NonNullable<Kept['pendingWrite']> = { offset: home.mailbox.nextOffset, entry: null };
    kept.pendingWrite = write;
    keptMemory.take(home, write.offset, mark);
    const settled = new Promise<ErrorCode | null>((resolve) =>
      writer.storeOwn(home, BUS_NAME, frame, 0, resolve),
    );
    return settled.then((code) => {
      kept.pendingWrite = null;
      if (code === 'JOURNAL_FULL') keptMemory.free(home, write.offset);
      onSettled(code === 'JOURNAL_FULL' ? null : write.entry, code === 'JOURNAL_FULL');
      if (code !== null || kept.stored?.entry !== write.entry)
        throw errorOfWrite(home, code ?? 'MAILBOX_UNAVAILABLE');
    });
  }
}
