/**
 * Decides when the publishes of one client enter the shard. Every door passes them through a gate, in this order:
 *
 * 1. A last value waits for the older values of its topic. Its door reads nothing more meanwhile.
 * 2. A message beyond the agent's rate waits, whatever its lane.
 * 3. A live message waits while a slow subscriber holds its topic, unless it `passesHolds`.
 * 4. A live message is dropped if its time to live ran out while it waited.
 * 5. `Publishing` routes or stores it, unless emergency mode shuts it out.
 *
 * The doors differ in where a message can wait. A binary client keeps held messages itself. An HTTP request is refused
 * instead of queued, and pays the `Limiter` before its body is read.
 */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import type { BatchReader, Found } from '../../../lib/wire/batch.js';
import { passesHolds } from '../../../lib/wire/flow.js';
import { HEADER_SIZE } from '../../../lib/wire/frame.js';
import type { Transit } from '../../../lib/wire/transit.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Session } from '../../live/routing/session.js';
import type { OnStored } from '../../stored/mailboxes/assured.js';
import type { ConnectionContext } from './context.js';
import { Framer, type UnframedMessage } from './framer.js';
import { HeldPublishes } from './held-publishes.js';
import { dropExpired, expires, type FrameDoor, PacedFrames, timeToLiveOf } from './paced-frames.js';
import { PacedMessages } from './paced-messages.js';
import { messageTimeLeft, type Publish, timeLeft } from './waiting-publishes.js';

/**
 * The bytes that may pass one hold through a door that cannot wait. More would deepen the subscriber's backlog until
 * it holds the session on all topics, and HTTP clients share a session.
 */
export const MAX_PASSING_BYTES = 256 * 1024;

export class PublishGate {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  /** Each of these is null until it is needed. */
  #framer: Framer | null = null;
  #pacedFrames: PacedFrames | null = null;
  #pacedMessages: PacedMessages | null = null;
  #held: HeldPublishes | null = null;
  /** By held topic, the bytes that `sendNow` has let pass. */
  #passed: Map<string, number> | null = null;
  /** The client has left, and its session waits for the held messages. */
  #isDraining = false;
  #isOpen = true;

  constructor(context: ConnectionContext, session: Session) {
    this.#context = context;
    this.#session = session;
  }

  /** After `close`, nobody gets answers or needs credit. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Waiting messages stay on this shard, also those of the agent's earlier connections. */
  get canMove(): boolean {
    const paced = this.#context.limiter.pacer.queuesOf(this.#session.agent.agentId);
    return paced === 0 && this.#held?.isEmpty !== false;
  }

  /** Whether a last value of `topic` must be offered again in a later cycle. The call may end the connection. */
  valueMustWait(topic: string): boolean {
    return this.#context.publishing.valueMustWait(topic) || !this.#isOpen;
  }

  /** Call it when the connection ends. Publishes that are held or wait for the rate still go out. */
  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    for (const publish of this.#held?.releaseAll() ?? []) this.#enter(this.#session, publish);
    this.#pacedFrames?.outlive();
    this.#pacedMessages?.outlive();
  }

  // Frames.

  /**
   * Takes the frame that `reader` stands on, and some that follow it. Returns the reader's result for the next frame,
   * or null if this one must be offered again in a later cycle. Frames that need not wait are not copied.
   */
  takeFrames(reader: BatchReader, door: FrameDoor, transit: Transit | null): Found | null {
    const { exchange, publishing } = this.#context;
    const session = this.#session;
    const topic = publishing.valueTopicOf(reader.bytes, reader.start);
    if (topic !== null && this.valueMustWait(topic)) return null;
    const { rate } = session;
    if (rate === null && !expires(reader.flags)) return publishing.publishRun(session, reader, door);
    const inTransit = transit?.waited(exchange.clock) ?? 0;
    if (inTransit > 0 && timeLeft(timeToLiveOf(reader), inTransit) <= 0) {
      dropExpired(exchange, session, reader.bytes, reader.start);
      return reader.next();
    }
    if (rate === null) return publishing.publishRun(session, reader, door);
    this.#pacedFrames ??= new PacedFrames(this.#context, session, door);
    return this.#pacedFrames.take(reader, rate, inTransit);
  }

  // Messages that can wait.

  /** Takes a message that counts `bytes` against the rate. Its door gets the outcome, now or later. */
  take(publish: Publish, bytes: number): void {
    const { rate, agent } = this.#session;
    if (rate === null || this.#context.limiter.pacer.admit(agent.agentId, rate, bytes))
      this.#offer(this.#session, publish);
    else {
      this.#pacedMessages ??= new PacedMessages(this.#context, this.#session, (session, due) =>
        this.#offer(session, due),
      );
      this.#pacedMessages.keep(publish, bytes);
    }
  }

  /** Begins or ends the hold on a topic. Call `publishHeld` after an end. */
  hold(topic: string, isHeld: boolean): void {
    this.#held ??= new HeldPublishes(this.#session.credit, this.#context.exchange.backlogs);
    if (!isHeld) this.#held.resume(topic);
    else if (!this.#isDraining || this.#held.isLarge) this.#held.hold(topic);
  }

  /** Publishes messages whose hold has ended, for one portion of `connection`. Returns whether more are due. */
  publishHeld(connection: { readonly occupant: string }): boolean {
    const { exchange, scheduler } = this.#context;
    for (let publish = this.#held?.next(); publish !== undefined; publish = this.#held!.next()) {
      exchange.tick(connection);
      if (publish.message.retain && this.valueMustWait(publish.message.topic)) return true;
      this.#held!.remove(publish);
      this.#enter(this.#session, publish);
      if (scheduler.isSpent(connection)) return true;
    }
    return false;
  }

  /** The client has left. Says whether held messages are due for `publishHeld`, or have to wait, or are all gone. */
  drain(): 'due' | 'held' | 'done' {
    const held = this.#held;
    this.#isDraining = true;
    // A large queue would flood the slow subscriber, so it obeys the holds until it has shrunk.
    if (held?.isLarge === false) held.resumeAll();
    if (held?.next() !== undefined) return 'due';
    return held?.isLarge ? 'held' : 'done';
  }

  /** Passes on a message that has paid for its rate. After `close`, `session` is the heir of the gate's own. */
  #offer(session: Session, publish: Publish): void {
    const { topic, lane, retain, extensions } = publish.message;
    const held = this.#held;
    if (held !== null && this.#isOpen && messageTimeLeft(publish, this.#context.exchange.clock) > 0) {
      const passes =
        extensions.messageId !== undefined || passesHolds(lane, extensions.correlation !== undefined);
      if (!passes && held.keeps(publish)) return;
      if (retain) {
        // A last value that passes a hold must not overtake the older messages of its topic.
        const older = held.release(topic);
        if (session.credit.holds.has(topic)) held.hold(topic);
        for (const one of older) this.#enter(session, one);
      }
    }
    this.#enter(session, publish);
  }

  /** Publishes a message whose waits are over, and tells its door. */
  #enter(session: Session, publish: Publish): void {
    const { exchange } = this.#context;
    const { message, reference, door } = publish;
    const left = messageTimeLeft(publish, exchange.clock);
    if (left !== Number.POSITIVE_INFINITY) message.extensions.ttl = left;
    try {
      if (left <= 0) {
        exchange.traffic.droppedOn(message.topic, Reason.expired, 1);
        publish.free?.();
      } else if (message.extensions.messageId === undefined) {
        const code = this.#send(session, message, reference !== 0);
        if (code !== null) throw new FlowbusError(code);
      } else {
        this.#store(session, message, (stored, code, text, isDuplicate) => {
          if (!this.#isOpen) return;
          if (code === null) door.onStored(publish, stored, isDuplicate);
          else this.#refuse(publish, new FlowbusError(code, text ?? undefined));
        });
        return;
      }
      if (this.#isOpen) door.onAccepted(publish);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      this.#refuse(publish, error);
    }
  }

  #refuse(publish: Publish, error: FlowbusError): void {
    publish.free?.();
    if (this.#isOpen) publish.door.onRefused(publish, error);
  }

  // Messages that cannot wait.

  /** Whether `sendNow` would refuse such a message. Nothing stops reading its door, so requests need credit too. */
  isHeld({ topic, lane, extensions }: Pick<UnframedMessage, 'topic' | 'lane' | 'extensions'>): boolean {
    const { credit } = this.#session;
    const isSpent = credit.isHeld && credit.published >= credit.limit;
    if (!isSpent && !credit.holds.has(topic)) return false;
    const hasRoom = !isSpent && (this.#passed?.get(topic) ?? 0) < MAX_PASSING_BYTES;
    return !passesHolds(lane, hasRoom && extensions.correlation !== undefined);
  }

  /** Publishes a live message. Returns the code of a refusal, or null. Throws like `Framer.frame`. */
  sendNow(message: UnframedMessage): ErrorCode | null {
    if (this.isHeld(message)) return 'OVERLOADED';
    this.#countPassing(message);
    return this.#send(this.#session, message, true);
  }

  /** A hold begins with a message on a free topic, so that message ends the count of the hold before. */
  #countPassing({ topic, payload }: UnframedMessage): void {
    const { holds } = this.#session.credit;
    if (holds.size === 0) this.#passed = null;
    else if (!holds.has(topic)) this.#passed?.delete(topic);
    else {
      this.#passed ??= new Map();
      const passed = this.#passed;
      if (passed.size > holds.size)
        for (const other of passed.keys()) if (!holds.has(other)) passed.delete(other);
      passed.set(topic, (passed.get(topic) ?? 0) + payload.length + HEADER_SIZE);
    }
  }

  /** Stores an assured message. Throws if it is refused at once. Otherwise `onStored` gets the outcome. */
  storeNow(message: UnframedMessage, onStored: OnStored): void {
    this.#store(this.#session, message, onStored);
  }

  #send(session: Session, message: UnframedMessage, isAnswered: boolean): ErrorCode | null {
    this.#framer ??= new Framer(this.#context);
    const run = this.#framer.frame(session, message);
    const { size } = run;
    const code = this.#context.publishing.sendFor(session, run, isAnswered);
    if (this.#isOpen) session.credit.charge(size);
    return code;
  }

  #store(session: Session, message: UnframedMessage, onStored: OnStored): void {
    this.#framer ??= new Framer(this.#context);
    const run = this.#framer.frame(session, message);
    const { size } = run;
    this.#context.publishing.store(session, run, onStored);
    if (this.#isOpen) session.credit.charge(size);
  }
}
