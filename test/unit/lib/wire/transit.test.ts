import assert from 'node:assert/strict';
import { HEADER_SIZE } from '../../../../lib/wire/frame.js';
import { GRAIN, Transit } from '../../../../lib/wire/transit.js';

describe('Transit', () => {
  let now: number;
  /** How far the sender's clock is ahead. Its low 32 bits wrap during the tests. */
  let ahead: number;
  let sender: Transit;
  let receiver: Transit;
  let underWay: (() => void)[];

  function arrive(): void {
    while (underWay.length > 0) underWay.shift()!();
  }

  function waitedAfter(delay: number): number {
    sender.mark();
    now += delay;
    arrive();
    return receiver.waited(now);
  }

  beforeEach(() => {
    now = 1000;
    ahead = 2 ** 32 - 2000;
    underWay = [];
    sender = new Transit(
      (b) => underWay.push(() => receiver.heard(b, HEADER_SIZE, b.length, now)),
      () => now + ahead,
    );
    receiver = new Transit(
      (b) => underWay.push(() => sender.heard(b, HEADER_SIZE, b.length, now + ahead)),
      () => now,
    );
    sender.ask(now + ahead);
    arrive();
  });

  it('measures a stall, whatever the two clocks show', () => {
    assert.equal(waitedAfter(10), 0);
    now += 500;
    const waited = waitedAfter(3000);
    assert.ok(waited <= 3000 && waited > 3000 - 2 * GRAIN, String(waited));
    assert.equal(waitedAfter(10), 0);
  });

  it('recovers within a round trip when the clock of the sender stood still', () => {
    now += 21_000;
    ahead -= 20_000;
    assert.equal(waitedAfter(1), 0);
  });

  it('sends one mark for messages that follow each other closely', () => {
    for (let i = 0; i < GRAIN; i++, now++) sender.mark();
    assert.equal(underWay.length, 1);
  });

  it('refuses a payload of the wrong size', () => {
    assert.throws(() => receiver.heard(new Uint8Array(3), 0, 3, now), { code: 'BAD_CONTROL' });
  });
});
