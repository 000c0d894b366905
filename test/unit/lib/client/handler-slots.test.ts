/**
 * Jobs of several mailboxes share the handler slots of their agent. A job that finds no slot is returned.
 */
import assert from 'node:assert/strict';
import type { Agent } from '../../../../lib/client/agent.js';
import type { Message } from '../../../../lib/client/message.js';
import type { ConnectOptions } from '../../../../lib/client/options.js';
import type { SubscribeOptions } from '../../../../lib/client/receiving/subscriptions.js';
import { jsonControl } from '../../../../lib/wire/control-shapes.js';
import { ACK_SIZE, AT_WORK, NO_OFFSET, NOT_BEGUN, REPEATED, SUSPECT } from '../../../../lib/wire/delivery.js';
import { FrameType, readU32, readU64 } from '../../../../lib/wire/frame.js';
import { OwnTime } from '../../shards/serving/cluster/own-time.js';
import { FakeBroker, settle } from './fake-broker.js';

/** The numbers of the two mailboxes. */
const [TS, PY] = [9, 10];
/** The lease that the fake broker gives (ms). */
const LEASE = 1000;

describe('An agent with several mailboxes', () => {
  let broker: FakeBroker;
  let agent: Agent;
  let time: OwnTime;
  /** Messages in the order in which their handlers began. */
  let begun: Message[];
  let finish: (() => void)[];

  beforeEach(() => {
    time = new OwnTime(1);
    broker = new FakeBroker();
    broker.mailboxes = { ts: TS, py: PY };
    begun = [];
    finish = [];
  });
  afterEach(() => agent.close().finally(() => time.end()));

  /** Moves the clock until the condition holds. */
  async function until(what: string, holds: () => boolean): Promise<void> {
    const end = time.now + 10 * LEASE;
    for (await settle(); !holds(); await settle()) {
      assert.ok(time.now < end, `${what}: not within ten leases`);
      time.pass(10);
    }
  }

  async function start(options: ConnectOptions, ts: SubscribeOptions = {}): Promise<void> {
    agent = await broker.connect({ capabilities: ['ts', 'py'], ...options });
    const work = (message: Message): Promise<void> => {
      begun.push(message);
      return new Promise((resolve) => finish.push(resolve));
    };
    await agent.subscribe({ capability: 'ts' }, work, ts);
    await agent.subscribe({ capability: 'py' }, work);
    time.pass(1);
    await settle();
  }

  function give(mailbox: number, ...offsets: number[]): void {
    for (const offset of offsets)
      broker.last.mailbox('_capability.x', `${mailbox}:${offset}`, offset, 1, mailbox);
  }

  /** Redelivers a message, as after a broker crash. */
  function giveAgain(mailbox: number, ...offsets: number[]): void {
    for (const offset of offsets)
      broker.last.mailbox('_capability.x', `${mailbox}:${offset}`, offset, 1, mailbox, REPEATED);
  }

  const texts = (): string[] => begun.map((message) => message.text());

  /** The frames about mailboxes, as strings: the `prefetch` of each consume, and the runs of acks. */
  function heard(): string[] {
    return broker.last.controls.flatMap(({ type, payload }) => {
      if (type === FrameType.consume) {
        const { capability, prefetch } = jsonControl.decode('consume', payload, 0, payload.length);
        return [`${capability} ${prefetch}`];
      }
      if (type !== FrameType.ack) return [];
      return Array.from({ length: payload.length / ACK_SIZE }, (_, i) => {
        const at = i * ACK_SIZE;
        const [offset, count] = [readU64(payload, at + 4), readU32(payload, at + 12)];
        const what = count === NOT_BEGUN ? 'back' : count === AT_WORK ? 'at work' : `acked ${count}`;
        return `${readU32(payload, at)}:${offset} ${what}`;
      });
    });
  }

  async function hears(what: string): Promise<void> {
    await until(what, () => heard().includes(what));
  }

  it('starts no more jobs than it has slots, and pauses a mailbox that found none', async () => {
    await start({ maxInFlight: 1 });
    give(TS, 1);
    give(PY, 1);
    await hears(`${PY}:1 back`);
    assert.deepEqual(texts(), [`${TS}:1`]);
    // The broker is first told to stop sending.
    assert.deepEqual(heard(), ['ts 1', 'py 1', 'py 0', `${PY}:1 back`]);
  });

  it('gives the next free slot to the waiting mailbox, although the other is quicker', async () => {
    await start({ maxInFlight: 1 });
    give(TS, 1);
    give(PY, 1);
    finish[0]();
    await until('its turn', () => heard().filter((one) => one === 'py 1').length === 2);
    give(TS, 2);
    give(PY, 1);
    await hears(`${TS}:2 back`);
    assert.deepEqual(texts(), [`${TS}:1`, `${PY}:1`]);
    finish[1]();
    await until('the turn of the first', () => heard().filter((one) => one === 'ts 1').length === 2);
    give(TS, 2);
    assert.equal(begun.length, 3);
  });

  it('reserves the slot only briefly if the mailbox is empty', async () => {
    await start({ maxInFlight: 1 });
    give(TS, 1);
    give(PY, 1);
    finish[0]();
    await until('its turn', () => heard().filter((one) => one === 'py 1').length === 2);
    give(TS, 2);
    await until('the turn of the first', () => heard().filter((one) => one === 'ts 1').length === 2);
    give(TS, 2);
    assert.deepEqual(texts(), [`${TS}:1`, `${TS}:2`]);
  });

  it('runs a suspect alone, and tells the broker before it begins', async () => {
    await start({ maxInFlight: 3 });
    give(TS, 1);
    broker.last.mailbox('_capability.x', 'suspect', 1, 3, PY, REPEATED | SUSPECT);
    give(TS, 2);
    await hears(`${TS}:2 back`);
    assert.deepEqual(texts(), [`${TS}:1`]);
    finish[0]();
    await until('the suspect', () => begun.length === 2);
    assert.ok(heard().includes(`${PY}:${NO_OFFSET} at work`));
    give(TS, 3);
    await hears(`${TS}:3 back`);
    finish[1]();
    await until('room for others', () => heard().filter((one) => one === 'ts 3').length === 2);
  });

  it('counts a handler that has outlived its lease against the limit of its mailbox', async () => {
    await start({ maxInFlight: 1 });
    give(TS, 1);
    broker.last.recall(TS, 1, 1);
    give(TS, 2);
    await hears(`${TS}:2 back`);
    assert.deepEqual(heard().slice(-2), ['ts 0', `${TS}:2 back`]);
  });

  it('does not let an aborted handler fail the next attempt', async () => {
    await start({ maxInFlight: 2 });
    give(TS, 1);
    broker.last.recall(TS, 1, 1);
    broker.last.mailbox('_capability.x', 'again', 1, 2, TS);
    await begun[0].nack('aborted');
    finish[1]();
    await hears(`${TS}:1 acked 1`);
    assert.ok(!broker.last.controls.some(({ type }) => type === FrameType.nack));
  });

  it('begins no job whose lease ended while the process was blocked', async () => {
    await start({ maxInFlight: 2 });
    // No timer rings in a blocked process.
    time.now += LEASE;
    give(TS, 1, 2);
    broker.last.recall(TS, 1, 1);
    await hears(`${TS}:2 at work`);
    assert.deepEqual(texts(), [`${TS}:2`]);
  });

  it('lets as many jobs wait as prefetch says', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 3 });
    give(TS, 1, 2, 3);
    await settle();
    assert.deepEqual(heard(), ['ts 3', 'py 1']);
    finish[0]();
    await until('the next', () => begun.length === 2);
  });

  it('returns a job that was on its way when the older ones went back', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 3 });
    give(TS, 1, 2);
    await hears(`${TS}:2 back`);
    broker.last.lease = 600_000;
    give(TS, 3);
    await hears(`${TS}:3 back`);
    assert.deepEqual(texts(), [`${TS}:1`]);
  });

  it('returns its newest waiting jobs on a recall, and says when it has finished', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 5 });
    give(TS, 1, 2, 3, 4);
    broker.last.recall(TS, NO_OFFSET, 2);
    await hears(`${TS}:${NO_OFFSET} back`);
    assert.deepEqual(heard().slice(2), [`${TS}:4 back`, `${TS}:3 back`, `${TS}:${NO_OFFSET} back`]);
    broker.last.recall(TS, NO_OFFSET, 9);
    await until('the second answer', () => heard().length === 7);
    assert.deepEqual(heard().slice(5), [`${TS}:2 back`, `${TS}:${NO_OFFSET} back`]);
  });

  it('never both starts and returns a job that arrived twice', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 5 });
    give(TS, 1, 2, 3);
    giveAgain(TS, 1, 2, 3);
    finish[0]();
    await until('the second', () => begun.length === 2);
    broker.last.recall(TS, NO_OFFSET, 2);
    await hears(`${TS}:${NO_OFFSET} back`);
    assert.deepEqual(
      heard().filter((one) => one.endsWith('back')),
      [`${TS}:3 back`, `${TS}:${NO_OFFSET} back`],
    );
    finish[1]();
    await hears(`${TS}:2 acked 1`);
    await settle();
    assert.deepEqual(texts(), [`${TS}:1`, `${TS}:2`]);
  });

  it('drops a waiting job that was taken away, and aborts the signal of a running one', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 5 });
    give(TS, 1, 2, 3);
    const { signal } = begun[0];
    assert.equal(signal.aborted, false);
    broker.last.recall(TS, 1, 2);
    assert.ok(signal.aborted);
    assert.ok(begun[0].signal.aborted);
    finish[0]();
    await until('the next', () => begun.length === 2);
    assert.deepEqual(texts(), [`${TS}:1`, `${TS}:3`]);
  });

  it('reports no error for a handler that stops because it lost its job', async () => {
    await start({});
    const errors: string[] = [];
    agent.on('error', ({ message }) => errors.push(message));
    await agent.subscribe(
      'a.*',
      ({ signal }) =>
        new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason))),
      { group: 'g' },
    );
    broker.last.mailbox('a.b', 'x', 7);
    broker.last.recall(9, 7, 1);
    await settle();
    assert.deepEqual(errors, []);
  });

  it('returns a released message without acking it', async () => {
    await start({});
    await agent.subscribe('a.*', (message) => message.release(), { group: 'g' });
    broker.last.mailbox('a.b', 'x', 7);
    await hears('9:7 back');
    await settle();
    assert.deepEqual(
      heard().filter((one) => one.startsWith('9:')),
      ['9:7 back'],
    );
  });

  it('renews the leases of waiting jobs while handlers finish, and otherwise returns the jobs', async () => {
    await start({ maxInFlight: 1 }, { prefetch: 5 });
    give(TS, 1, 2, 3);
    await settle();
    time.pass(LEASE / 5);
    finish[0]();
    await hears(`${TS}:3 at work`);
    await hears(`${TS}:3 back`);
    assert.equal(begun.length, 2);
  });
});
