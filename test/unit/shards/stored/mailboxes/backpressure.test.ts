import assert from 'node:assert/strict';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { Subscriber, twoShards } from '../../two-shards.js';
import { publish } from '../../wires.js';

describe('nearly full mailboxes of two shards', () => {
  const { lose, run, open, groupOn, assured, ack, shards } = twoShards();

  for (const home of [0, 1]) {
    it(`on shard ${home} warn assured publishers, hold live ones, and finally drop live messages`, async () => {
      const [assuredPublisher, live] = [open(0, 'p'), open(0, 'l')];
      const consumer = open(1, 'c');
      const limits = { maxMessages: 20, lease: 60_000 };
      const { group, mailbox } = await groupOn(home, 1, consumer.session, limits);
      const name = `group:${group}:work.*`;
      const { counters } = shards[home].exchange;
      const fill = (to: number): void => {
        for (let i = assuredPublisher.subscriber.stored.length; i < to; i++) {
          assured(0, assuredPublisher.session, 'work.x', `m${i}`);
          run();
        }
      };
      const publishLive = (): void => {
        publish(shards[0], live.session, 'work.x', 2);
        run();
      };
      const look = (): number[] => {
        shards[home].mailboxes.check();
        return [
          counters[C.mailboxesUnderPressure],
          counters[C.mailboxesEmergency],
          counters[C.mailboxMessages],
        ];
      };
      fill(15);
      publishLive();
      assert.deepEqual(look(), [1, 0, 16], '80 % full');
      assert.deepEqual(
        [assuredPublisher.subscriber.changes, live.session.credit.holds.size],
        [[], 0],
        'nobody has published since',
      );
      fill(16);
      publishLive();
      assert.deepEqual(
        [assuredPublisher.subscriber.changes, live.session.credit.holds.size],
        [[`${name} true`], 1],
      );
      assert.equal(live.subscriber.changes.length, 0);
      publishLive();
      assert.deepEqual(look(), [0, 1, 19], '95 % full');
      const dropped = counters[C.shedsCritical + 2];
      publishLive();
      assert.equal(counters[C.shedsCritical + 2], dropped + 1, 'live ones are dropped, and counted');
      fill(17);
      assured(0, assuredPublisher.session, 'work.x', 'too much');
      run();
      assert.deepEqual(assuredPublisher.subscriber.refused, ['too much: MAILBOX_FULL']);
      let acked = 0;
      const done = (messages: number): void => {
        for (; messages > 0; messages--)
          ack(1, consumer.session, mailbox, consumer.subscriber.got[acked++].offset);
      };
      done(4);
      publishLive();
      assert.deepEqual(look(), [0, 1, 16], 'until it is below 80 %');
      done(1);
      assert.deepEqual(look(), [1, 0, 15]);
      publishLive();
      assert.deepEqual(look(), [1, 0, 16]);
      done(3);
      assert.deepEqual([assuredPublisher.subscriber.changes.length, live.session.credit.holds.size], [1, 1]);
      done(1);
      assert.deepEqual(look(), [0, 0, 12], '60 % full');
      assert.deepEqual(assuredPublisher.subscriber.changes, [`${name} true`, `${name} false`]);
      assert.equal(live.session.credit.holds.size, 0);
    });

    it(`on shard ${home} release live publishers when consumers stall or the shard is lost`, async () => {
      const [assuredPublisher, live] = [open(0, 'p'), open(0, 'l')];
      const consumer = open(0, 'c');
      await groupOn(home, 0, consumer.session, { maxMessages: 20, lease: 60_000 });
      const press = (): void => {
        for (let i = 0; i < 16; i++) publish(shards[0], live.session, 'work.x', 2);
        run();
        publish(shards[0], live.session, 'work.x', 2);
        run();
      };
      press();
      assert.equal(live.session.credit.holds.size, 1);
      shards[home].exchange.cycle.now += 5000;
      shards[home].mailboxes.check();
      run();
      assert.equal(live.session.credit.holds.size, 0);
      publish(shards[0], live.session, 'work.x', 2);
      assured(0, assuredPublisher.session, 'work.x', 'a');
      run();
      assert.equal(live.session.credit.holds.size, 0, 'and does not hold them again');
      assert.equal(assuredPublisher.subscriber.changes.length, 1);
      if (home === 0) return;
      lose(1);
      assert.equal(assuredPublisher.subscriber.changes.length, 2, 'the pressure ends when its shard is lost');
    });

    it(`on shard ${home} forget publishers that have lost their connections`, async () => {
      const [assuredPublisher, live] = [open(0, 'p'), open(0, 'l')];
      const consumer = open(0, 'c');
      const { mailbox } = await groupOn(home, 0, consumer.session, { maxMessages: 20, lease: 60_000 });
      for (let i = 0; i < 17; i++) {
        publish(shards[0], live.session, 'work.x', 2);
        run();
      }
      assured(0, assuredPublisher.session, 'work.x', 'a');
      run();
      const pressure = shards[0].table.find(mailbox)!.pressure!;
      assert.deepEqual(
        [live.session.credit.holds.size, pressure.held.size, pressure.notified.size],
        [1, 1, 1],
      );
      shards[0].sessions.lost(live.session, true);
      shards[0].sessions.end(assuredPublisher.session, null, '');
      assert.deepEqual(
        [live.session.credit.holds.size, pressure.held.size, pressure.notified.size],
        [0, 0, 0],
      );
      shards[0].sessions.attach(live.session, new Subscriber());
      publish(shards[0], live.session, 'work.x', 2);
      run();
      assert.deepEqual(
        [live.session.credit.holds.size, pressure.held.size],
        [1, 1],
        'it came back, and goes on',
      );
    });
  }
});
