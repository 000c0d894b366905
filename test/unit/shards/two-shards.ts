/** Two shards with journals, whose links the test drives, and helpers that act as their agents. */

import assert from 'node:assert/strict';
import type { BrokerConfig } from '../../../lib/config/index.js';
import type { LetterChoice, LetterFilter } from '../../../lib/dead-letter.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { checksumSeed, sealFrame } from '../../../lib/wire/checksum.js';
import type { BreakerChange, MailboxPressure } from '../../../lib/wire/control.js';
import { ACK_SIZE, DeliveryReader, nackPayload, type Recall, writeAck } from '../../../lib/wire/delivery.js';
import { Encoding, Flag, FrameType, OFFSET_FLAGS } from '../../../lib/wire/frame.js';
import { readStored } from '../../../lib/wire/stored.js';
import { readUtf8, utf8 } from '../../../lib/wire/text.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { Chunk } from '../../../shards/base/queues/chunks.js';
import type { ConsumeSpec } from '../../../shards/live/control/consume-spec.js';
import type { Session } from '../../../shards/live/routing/session.js';
import type { Refusal } from '../../../shards/live/routing/sink.js';
import type { Shard } from '../../../shards/serving/shard.js';
import { journalDir } from '../../../shards/stored/journal/directory.js';
import type { JournalSettings } from '../../../shards/stored/journal/journal.js';
import { MailboxEntry } from '../../../shards/stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../../shards/stored/mailboxes/home.js';
import { tempDir } from '../../support/temp-dir.js';
import { Counter, HELLO, makeBlock, makeShard, publishFrames, Wires } from './wires.js';

interface Got {
  text: string;
  mailbox: number;
  offset: number;
  attempt: number;
  repeated: boolean;
}

/** Parses the frames that a session is sent. */
export class Subscriber extends Counter {
  readonly got: Got[] = [];
  readonly stored: string[] = [];
  readonly refused: string[] = [];
  readonly changes: string[] = [];
  readonly recalls: Recall[] = [];

  override send(chunk: { frames: number }): void {
    super.send(chunk);
    const { bytes, start, end } = chunk as Chunk;
    const reader = new BatchReader();
    reader.open(bytes, start, end, 1 << 20);
    while (reader.next() === Found.frame) {
      if (reader.type === FrameType.deliver) {
        const delivery = new DeliveryReader();
        assert.ok(delivery.read(bytes, reader.payloadStart, reader.end));
        const { mailbox, offset, attempt, repeated } = delivery;
        const inner = new BatchReader();
        inner.open(bytes, delivery.start, reader.end, 1 << 20);
        assert.equal(inner.next(), Found.frame);
        this.got.push({
          text: readUtf8(bytes, inner.payloadStart, inner.end),
          mailbox,
          offset,
          attempt,
          repeated,
        });
      } else if (reader.type === FrameType.ack)
        assert.ok(
          readStored(bytes, reader.payloadStart, reader.end, (id, from, to, n) =>
            this.stored.push(`${this.nameOf(id, from, to)}=${n}`),
          ),
        );
    }
  }

  /** The text that stands for a message id. */
  nameOf(id: Uint8Array, from: number, to: number): string {
    return readUtf8(id, from, to);
  }

  recall(recall: Recall): void {
    this.recalls.push(recall);
  }

  pressure({ mailbox, active }: MailboxPressure): void {
    this.changes.push(`${mailbox} ${active}`);
  }

  breaker({ name, state, reason }: BreakerChange): void {
    this.changes.push(`${name} ${state} ${reason}`);
  }

  refuse({ code, correlation }: Refusal): void {
    this.refused.push(`${this.nameOf(correlation!, 0, correlation!.length)}: ${code}`);
  }

  get texts(): string[] {
    return this.got.map(({ text }) => text);
  }
}

/** An agent's session, and the frames that its connection was sent. */
export interface TestAgent {
  session: Session;
  subscriber: Subscriber;
}

export const EVERY: LetterFilter = { mailbox: null, kind: null, pattern: null, since: null };

/** Selects all dead letters, to replay or purge them. */
export const ALL: LetterChoice = { filter: EVERY, cursor: null };

/** A request to join a group. */
export function spec(
  session: Session,
  group: string,
  pattern: string,
  options: Partial<ConsumeSpec> = {},
): ConsumeSpec {
  return {
    kind: 'group',
    name: group,
    pattern,
    consumer: session.agent.agentId,
    prefetch: 10,
    lease: 0,
    maxAge: 0,
    maxMessages: 0,
    balance: null,
    breaker: null,
    maxAttempts: 0,
    retryBase: 0,
    retryCap: 0,
    ...options,
  };
}

/** Publishes a message with `id` as its message id and its text, padded with `size` spaces. */
export function publishAssured(
  shard: Shard,
  session: Session,
  topic: string,
  id: string,
  size = 0,
  extra = {},
  lane = 2,
  flags = 0,
): void {
  const frame = new FrameWriter(65_536).publish({
    topic,
    sender: session.sender.number,
    from: session.sender.text,
    lane,
    encoding: Encoding.text,
    payload: utf8(id + ' '.repeat(size)),
    extensions: { messageId: id, ...extra },
  });
  frame[OFFSET_FLAGS] |= Flag.assured | flags;
  sealFrame(frame, 0, frame.length, checksumSeed(session.sender.text, topic));
  for (const refusal of publishFrames(shard, session, frame)) (session.sink as Subscriber).refuse(refusal);
}

/** Makes a dead letter of a frame from `p`, as if consumers of `mailbox` had refused it. That mailbox need not exist. */
export function addLetter({ mailboxes }: Shard, mailbox: string, topic: string, frame: Uint8Array): void {
  const entry = new MailboxEntry().fill(1, 2, 'p', topic, '', frame, 0, frame.length, 0, 0, 1);
  entry.attempts = [{ at: 1, consumer: 'c', outcome: 'nack', reason: '' }];
  const home = { notice: { name: mailbox }, breakersOpen: false } as Home;
  mailboxes.letterWriter.addRefused(home, entry, 'attempts', () => {});
  mailboxes.cycle();
}

/** Call it inside a `describe`. Each test there gets fresh shards with empty journals. */
export function twoShards() {
  let dataDir = '';
  const wires = new Wires();
  const shards: Shard[] = [];
  /** Counters and ledgers, which outlive a process of a shard. */
  const blocks = [makeBlock(), makeBlock()];
  /** The lines that the shards would log. */
  const logged: string[] = [];
  beforeEach(async () => {
    dataDir = tempDir('homes');
    logged.length = 0;
    for (const slot of [0, 1]) blocks[slot] = makeBlock();
    await restart();
  });
  afterEach(() => {
    closeAll();
  });

  function closeAll(): void {
    for (const shard of shards.splice(0)) shard.mailboxes.close();
  }

  /** Starts a process of shard `slot` on its predecessor's journal. */
  function begin(
    slot: number,
    incarnation: number,
    journal: Partial<JournalSettings> = {},
    config: Partial<BrokerConfig> = {},
  ): Shard {
    const settings = { lease: 600_000, retryBase: 1, retryCap: 1, backlog: 128 * 1024, ...config };
    const shard = makeShard(wires, slot, incarnation, settings, blocks[slot], (agentId, { state }) =>
      logged.push(`${slot}: ${agentId} ${state}`),
    );
    const dir = journalDir(dataDir, slot);
    shard.restore({ dir, fsync: 'never', maxBytes: 1_000_000, ...journal });
    return shard;
  }

  /** Restarts the node on its journals. */
  async function restart(
    journal: Partial<JournalSettings> = {},
    config: Partial<BrokerConfig> = {},
  ): Promise<void> {
    closeAll();
    wires.cut();
    shards.push(begin(0, 1, journal, config), begin(1, 1, journal, config));
    await Promise.all(shards.map((shard) => shard.start([])));
    run();
  }

  /** Ends the process of shard `slot`, and tells the other shard. */
  function lose(slot: number): void {
    wires.readers[slot] = null;
    shards[1 - slot].peerDown(slot, 1);
  }

  /** Starts a new process for shard `slot`. */
  async function revive(slot: number): Promise<void> {
    shards[slot].mailboxes.close();
    shards[slot] = begin(slot, 2);
    await shards[slot].start([]);
    run();
  }

  function run(): void {
    for (let i = 0; i < 3; i++) {
      for (const shard of shards) shard.exchange.endCycle();
      wires.run([0, 1]);
    }
  }

  /** Waits while timers fire as in a real process. It never calls `check`. */
  async function runUntil(holds: () => boolean): Promise<void> {
    for (run(); !holds(); run()) await new Promise((resolve) => setTimeout(resolve, 1));
  }

  /** Runs the links until the request is answered. */
  async function answered<T>(question: Promise<T>): Promise<T> {
    let done = false;
    const end = (): void => {
      done = true;
    };
    question.then(end, end);
    while (!done) {
      run();
      await new Promise((resolve) => setImmediate(resolve));
    }
    return question;
  }

  function open(slot: number, agentId: string, subscriber = new Subscriber()): TestAgent {
    const { session } = shards[slot].sessions.open({ ...HELLO, agentId });
    shards[slot].sessions.attach(session, subscriber);
    run();
    return { session, subscriber };
  }

  /** Runs the links until the agent consumes. */
  async function consume(
    slot: number,
    session: Session,
    group: string,
    pattern: string,
    options: Partial<ConsumeSpec> = {},
  ): Promise<number> {
    const consuming = shards[slot].consuming.consume(session, spec(session, group, pattern, options));
    let done = false;
    const end = (): void => {
      done = true;
    };
    consuming.then(end, end);
    while (!done) {
      run();
      await Promise.resolve();
    }
    return consuming;
  }

  /** Consumes in a group whose name hashes to shard `home`. */
  async function groupOn(
    home: number,
    slot: number,
    session: Session,
    limits: Partial<ConsumeSpec> = {},
    pattern = 'work.*',
  ): Promise<{ group: string; mailbox: number }> {
    for (let n = 0; ; n++) {
      const mailbox = await consume(slot, session, `g${n}`, pattern, limits);
      if (mailbox >>> 24 === home) return { group: `g${n}`, mailbox };
      shards[slot].consuming.leave(session, mailbox);
      shards[mailbox >>> 24].table.remove(mailbox);
      shards[1 - (mailbox >>> 24)].table.remove(mailbox);
      run();
    }
  }

  function assured(
    slot: number,
    session: Session,
    topic: string,
    id: string,
    size = 0,
    extra = {},
    lane = 2,
    flags = 0,
  ): void {
    publishAssured(shards[slot], session, topic, id, size, extra, lane, flags);
  }

  function ack(slot: number, session: Session, mailbox: number, offset: number, count = 1): void {
    const runs = new Uint8Array(ACK_SIZE);
    writeAck(runs, 0, mailbox, offset, count);
    shards[slot].delivery.ack(session, runs, 0, runs.length);
    run();
  }

  function nack(
    slot: number,
    session: Session,
    mailbox: number,
    offset: number,
    reason: string,
    retry?: number,
  ): void {
    const payload = nackPayload(mailbox, offset, reason, retry);
    shards[slot].delivery.nack(session, payload, 0, payload.length);
    run();
  }

  /** Nacks each delivery until the message is a dead letter. */
  async function kill(slot: number, session: Session, mailbox: number, reason: string): Promise<void> {
    const { got } = session.sink as Subscriber;
    for (let seen = 0; ;) {
      if (got.length > seen) nack(slot, session, mailbox, got[seen++].offset, reason);
      for (const shard of shards) shard.mailboxes.check();
      run();
      if (shards[mailbox >>> 24].mailboxes.letters.size > 0) return;
      await new Promise((resolve) => setImmediate(resolve));
    }
  }

  return {
    /** Replaced for each test. */
    get dataDir(): string {
      return dataDir;
    },
    wires,
    blocks,
    shards,
    logged,
    begin,
    restart,
    closeAll,
    lose,
    revive,
    run,
    runUntil,
    answered,
    open,
    spec,
    consume,
    groupOn,
    assured,
    ack,
    nack,
    kill,
  };
}
