/** A call of the binary protocol. It gets its answers in the type of frame in which it came. */

import type { BatchReader } from '../../../lib/wire/batch.js';
import type { ClientCall } from '../../../lib/wire/client-call.js';
import { isTaskCall } from '../../../lib/wire/compact-calls.js';
import { FrameType } from '../../../lib/wire/frame.js';
import { Packer } from '../../../lib/wire/packing.js';
import type { ServiceResult } from '../../../lib/wire/service.js';
import type { TaskAnswer, TaskPage } from '../../../lib/wire/task.js';
import {
  addCompactCall,
  compactAnswerFrame,
  piecesFrame,
  readCompactCall,
  readTaskCall,
  taskAnswerFrame,
  taskCallFrame,
} from '../../../lib/wire/task-frames.js';
import type { Session } from '../../live/routing/session.js';
import type { OpenCall } from './client-calls.js';
import type { WaitingMessage } from './moved-socket.js';
import type { PayloadCalls } from './payload-calls.js';

const packer = new Packer();

export class BinaryCall implements OpenCall {
  call: ClientCall;
  readonly reference: number;
  readonly size: number;
  readonly #session: Session;
  readonly #isCompact: boolean;
  /** Ends the upload that has come ahead of the call. After an error it stays for the repeat. */
  #free: (() => void) | null = null;

  /** Reads the current frame. Throws BAD_CONTROL. */
  constructor(session: Session, { type, bytes, payloadStart, end, sequence }: BatchReader) {
    this.#session = session;
    this.#isCompact = type === FrameType.compactTask;
    this.call = (this.#isCompact ? readCompactCall : readTaskCall)(bytes, payloadStart, end);
    this.reference = sequence;
    this.size = end - payloadStart;
  }

  resolveAlias(uploads: PayloadCalls): void {
    const { call } = this;
    if (call.call !== 'ask' && call.call !== 'step') return;
    const resolved = call.body && uploads.resolve(call.body);
    if (!resolved) return;
    this.call = { ...call, body: resolved.body };
    this.#free = resolved.free;
  }

  asInput(after: number | undefined): WaitingMessage {
    const { reference } = this;
    const call = this.call.call === 'read' ? { ...this.call, after: after ?? this.call.after } : this.call;
    const isCompact = this.#isCompact && isTaskCall(call) && addCompactCall(packer.reset(), reference, call);
    return { data: Buffer.from(isCompact ? packer.packed : taskCallFrame(reference, call)), binary: true };
  }

  answer(answer: TaskAnswer): TaskAnswer {
    const { call, reference } = this;
    this.#free?.();
    this.#session.control(
      this.#isCompact
        ? compactAnswerFrame(reference, answer, call.call === 'step' && call.brief)
        : taskAnswerFrame(reference, answer),
    );
    return answer;
  }

  page(page: TaskPage): void {
    this.#session.control(taskAnswerFrame(this.reference, page));
  }

  result(result: ServiceResult): void {
    this.#session.control(taskAnswerFrame(this.reference, { result }));
  }

  pieces(packed: Uint8Array): void {
    this.#session.control(piecesFrame(this.reference, packed));
  }
}
