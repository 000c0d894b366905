/** Frames the messages of the JSON protocol and the HTTP API, so that they take the path of binary ones. */

import { FlowbusError } from '../../../lib/errors.js';
import { publishProblem, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import type { Encoding } from '../../../lib/wire/frame.js';
import type { OutgoingExtensions } from '../../../lib/wire/outgoing-extensions.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import { quoted } from './commands.js';
import type { ConnectionContext } from './context.js';

/** It is assured if its extensions have a message id. */
export interface UnframedMessage {
  topic: string;
  lane: number;
  encoding: Encoding;
  payload: Uint8Array;
  sequence: number;
  extensions: OutgoingExtensions;
  retain?: boolean;
}

export class Framer {
  readonly #context: ConnectionContext;
  readonly #writer: FrameWriter;
  readonly #run = new Run();

  constructor(context: ConnectionContext) {
    this.#context = context;
    this.#writer = new FrameWriter(context.maxPayload);
  }

  /** Returns a run of one frame, which is valid until the next call. Throws if the message may not be published. */
  frame({ sender, access }: Session, message: UnframedMessage): Run {
    const { exchange } = this.#context;
    const { topic } = message;
    const problem = publishProblem(topic);
    if (problem !== null) throw new FlowbusError(problem.code, `Topic ${quoted(topic)}: ${problem.message}`);
    const assured = message.extensions.messageId !== undefined;
    const frame = this.#writer.publish({ ...message, sender: sender.number, from: sender.text, assured });
    exchange.tick();
    const run = this.#run.open(sender, frame, 0, frame.length);
    run.setTopic(topic, exchange.topics.get(topic) ?? null);
    // Check the right first, or refused topics would fill the table.
    const refusal = access?.refusal(run, exchange.now) ?? null;
    if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
    if (!assured && !topic.startsWith(REPLY_PREFIX)) run.entry ??= exchange.topics.add(topic);
    return run;
  }
}
