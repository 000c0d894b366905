/** The SDK tells a broker about slow handlers, and calls the other handlers first meanwhile. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, ConnectOptions, Message, Subscription } from '../../../../lib/client/index.js';
import type { Behind } from '../../../../lib/wire/behind.js';
import { FrameType } from '../../../../lib/wire/frame.js';
import { endSkipping, skipTime } from '../../../support/skip-time.js';
import { until } from '../../../support/until.js';
import { FakeBroker, settle } from './fake-broker.js';

const PAGE = 'x'.repeat(1000);

describe('a handler that is behind', () => {
  let broker: FakeBroker;
  let agent: Agent;
  let finish: (() => void)[];
  let called: string[];

  beforeEach(() => {
    broker = new FakeBroker();
    finish = [];
    called = [];
  });
  afterEach(async () => {
    endSkipping();
    await agent.close();
  });

  async function start(options: ConnectOptions = {}): Promise<void> {
    agent = await broker.connect({ reconnect: { minDelay: 1, maxDelay: 1 }, ...options });
    await sleep(0);
    await agent.subscribe('news', ({ topic }) => void called.push(topic));
  }

  function slow({ topic }: Message): Promise<void> {
    called.push(topic);
    return new Promise((resolve) => finish.push(resolve));
  }

  function send(topic: string, count: number): void {
    for (let i = 0; i < count; i++) broker.last.deliver(topic, 'other', 9, { payload: PAGE });
  }

  /** The running call of `slow` ends after 300 ms. */
  async function finishOne(): Promise<void> {
    await until('a call', () => finish.length > 0);
    skipTime(300);
    finish.shift()!();
    await settle();
  }

  const said = (): Behind | undefined =>
    broker.last
      .of(FrameType.behind)
      .map(({ payload }) => JSON.parse(Buffer.from(payload).toString()))
      .at(-1);

  async function fallBehind(): Promise<Subscription> {
    const subscription = await agent.subscribe('docs.*', slow, { maxInFlight: 1 });
    send('docs.a', 10);
    await finishOne();
    return subscription;
  }

  for (const [when, end] of Object.entries<(subscription: Subscription) => Promise<void>>({
    'has caught up': async () => {
      for (let i = 0; i < 8; i++) await finishOne();
    },
    'is unsubscribed': (subscription) => subscription.unsubscribe(),
    'is stuck': async () => {
      skipTime(5000);
      send('news', 1);
    },
  }))
    it(`is named to the broker until it ${when}`, async () => {
      await start();
      const subscription = await fallBehind();
      assert.deepEqual(said()?.patterns, ['docs.*']);
      await end(subscription);
      await until('an empty list', () => said()?.patterns.length === 0);
    });

  it('is named again on a new connection', async () => {
    await start();
    await fallBehind();
    broker.last.end();
    await until('the notice', () => broker.connections.length === 2 && said() !== undefined);
    assert.deepEqual(said()?.patterns, ['docs.*']);
  });

  it('is not named if it shares some topics with a replay', async () => {
    await start();
    await fallBehind();
    agent.subscribe('*.a', () => {}, { replay: 1 }).catch(() => {});
    // The SDK reviews the list only when messages move.
    await finishOne();
    await until('an empty list', () => said()?.patterns.length === 0);
  });

  it('leaves credit for other topics as long as their handlers keep up', async () => {
    await start({ maxBuffered: 1024 * 1024, maxInFlight: 2 });
    await agent.subscribe('hangs', slow);
    await fallBehind();
    for (let i = 1; i <= 100; i++) {
      assert.ok(broker.last.said < said()!.limit);
      send('news', 1);
      await until('the news', () => called.filter((topic) => topic === 'news').length === i);
    }
    send('hangs', 20);
    assert.ok(broker.last.said > said()!.limit);
  });

  it("lets other messages pass its own once it blocks the agent's slots, until it has been fast for a while", async () => {
    await start({ maxInFlight: 1 });
    await agent.subscribe('docs.*', slow);
    send('docs.a', 100);
    await until('the notice', () => finishOne().then(() => said() !== undefined));
    assert.deepEqual(said()?.patterns, ['docs.*']);
    send('news', 3);
    await until('the news', () => finishOne().then(() => called.includes('news')));
    assert.ok(called.length < 50, `${called.length} calls came first`);

    await until('all documents', () => {
      finish.shift()?.();
      return called.length === 103 && finish.length === 0;
    });
    await settle();
    skipTime(3000);
    send('news', 1);
    await until('an empty list', () => said()?.patterns.length === 0);
    const { dispatch } = Reflect.get(agent, 'session');
    assert.equal(dispatch.blocking.windows.size, 0);
  });
});
