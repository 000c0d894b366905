import assert from 'node:assert/strict';
import { MAX_BEHIND } from '../../../../../lib/wire/behind.js';
import { jsonFrame } from '../../../../../lib/wire/directory-frames.js';
import {
  Encoding,
  FrameType,
  LANE_CRITICAL,
  LANE_NORMAL,
  OFFSET_TOPIC_ID,
} from '../../../../../lib/wire/frame.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { controlFrame, FrameWriter } from '../../../../../lib/wire/writer.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { Run } from '../../../../../shards/live/routing/run.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { Random } from '../../../../fuzz/random.js';
import { endSkipping, skipTime } from '../../../../support/skip-time.js';
import { aloneShard, FakeClient } from '../../fake-client.js';

const KIB = 1024;
const MIB = KIB * KIB;
const writer = new FrameWriter(65_536);

describe('Overtaking', () => {
  let exchange: Exchange;
  let client: FakeClient;
  let session: Session;
  let publisher: Session;
  let sent: string[];

  beforeEach(async () => {
    const { context } = aloneShard();
    exchange = context.exchange;
    client = await FakeClient.join(context, 'indexer');
    session = context.sessions.byNumber(client.welcome!.sender)!;
    publisher = context.sessions.byNumber((await FakeClient.join(context, 'publisher')).welcome!.sender)!;
    session.setSendLimit(0);
    sent = [];
  });
  afterEach(endSkipping);

  /** Queues one run with a message for each of `topics`. Each payload names its topic, its lane and its number. */
  function offer(topics: readonly string[], size = 100, lane = LANE_NORMAL): void {
    const ids = topics.map((topic) => exchange.idOf(exchange.topic(topic)!)!);
    const { sender } = publisher;
    const frames = topics.map((topic, i) => {
      sent.push(`${topic} ${lane} ${sent.length}`);
      const payload = utf8(`<${sent.at(-1)}>`.padEnd(size));
      const fields = { sender: sender.number, from: sender.text, lane, encoding: Encoding.text, payload };
      const frame = Buffer.from(writer.publish({ ...fields, topic }));
      // A run of several topics has ids in its frames. The spelled topic stays, which no reader here minds.
      if (topics.length > 1) frame.writeUInt32LE(ids[i].id, OFFSET_TOPIC_ID);
      return frame;
    });
    const bytes = Buffer.concat(frames);
    const run = new Run().open(sender, bytes, 0, bytes.length, frames.length).setTopicId(ids.at(-1)!);
    session.queue.offer(run);
  }

  function flood(topic: string, bytes: number): void {
    for (let done = 0; done < bytes; done += 8 * KIB) offer([topic], 8 * KIB);
  }

  /** Runs turns until the shard has nothing more to send. */
  function flush(): void {
    for (let cycles = 0; session.flushesSoon || session.flushesLater; cycles++) {
      assert.ok(cycles < 1000, 'the session is flushed without end');
      exchange.endCycle();
    }
  }

  function say(patterns: string[], credit: number): void {
    client.receive(jsonFrame('behind', 0, { patterns, limit: session.window.handed + credit }));
    flush();
  }

  const heard = (): string[] =>
    client.messages.map((frame) => /<([\w. ]+ \d+)>/.exec(String(Buffer.from(frame)))![1]);
  const topicsHeard = (): string[] => heard().map((text) => text.split(' ')[0]);
  const held = (): string[] => [...publisher.credit.holds.keys()].sort();

  it('sends the other topics that already wait, and later ones, but none that is behind', () => {
    flood('docs.a', MIB);
    offer(['news']);
    flood('docs.b', MIB);
    say(['docs.*'], MIB);
    offer(['docs.a', 'prices', 'docs.b', 'news']);
    offer(['prices']);
    flush();
    assert.deepEqual(topicsHeard(), ['news', 'prices', 'news', 'prices']);
  });

  it('does not search the backlog for a message that finds credit', () => {
    flood('docs', MIB);
    say(['docs'], MIB);
    offer(['news']);
    assert.deepEqual([session.lanes.ahead.frames, session.pressure.overtaking!.isDue], [1, false]);
  });

  it('keeps to its credit, and leaves the allowance behind it to critical messages', () => {
    flood('docs', MIB);
    say(['docs'], 100 * KIB);
    flood('news', MIB);
    flush();
    assert.equal(client.messages.length, 13);
    offer(['docs'], 8 * KIB, LANE_CRITICAL);
    flush();
    assert.equal(topicsHeard().at(-1), 'docs');
    say(['docs'], 2 * MIB);
    assert.equal(client.messages.length, 129);
  });

  it('holds another topic only while that topic fills a backlog by itself', () => {
    flood('docs', 4 * MIB);
    say(['docs'], 4 * KIB);
    flood('news', 2 * MIB);
    assert.deepEqual(held(), ['docs']);
    flood('news', 2 * MIB);
    exchange.checkPressure();
    assert.deepEqual(held(), ['docs', 'news']);
    say(['docs'], 8 * MIB);
    exchange.checkPressure();
    assert.deepEqual(held(), ['docs']);
  });

  it('gives an agent no way to hold a publisher but its backlog, and none once it is stuck', () => {
    say(['docs'], MIB);
    flood('docs', MIB);
    assert.deepEqual(held(), []);
    flood('docs', 3 * MIB);
    assert.deepEqual(held(), ['docs']);
    skipTime(exchange.settings.stallLimit);
    exchange.tick();
    say(['docs'], MIB);
    exchange.checkPressure();
    flush();
    assert.deepEqual(held(), []);
  });

  it('ends with an empty list, and with the connection', () => {
    say(['docs'], MIB);
    say([], MIB);
    assert.equal(session.pressure.overtaking, null);
    say(['docs'], MIB);
    session.detach();
    assert.equal(session.pressure.overtaking, null);
  });

  it('refuses a malformed frame, and keeps the last good one', () => {
    say(['docs'], MIB);
    const bad = [
      { patterns: ['a..b'], limit: 1 },
      { patterns: Array(MAX_BEHIND + 1).fill('a'), limit: 1 },
      { patterns: ['a'], limit: -1 },
      { patterns: 'a', limit: 1 },
      { patterns: ['a'] },
    ];
    for (const payload of bad) client.receive(jsonFrame('behind', 0, payload));
    client.receive(controlFrame(FrameType.behind, 0, Encoding.json, utf8('{')));
    assert.deepEqual(
      client.errors.map(({ code }) => code),
      Array(bad.length + 1).fill('BAD_CONTROL'),
    );
    assert.deepEqual(session.pressure.overtaking!.patterns, ['docs']);
  });

  for (const wantsOffsets of [false, true])
    it(`delivers each message once and in order while patterns and credits change${wantsOffsets ? ', with offsets' : ''}`, () => {
      session.queue.wantsOffsets = wantsOffsets;
      const random = new Random(7);
      const topics = ['a.1', 'a.2', 'b', 'c', 'd'];
      let patterns: string[] = [];
      for (let step = 0; step < 1500; step++) {
        const mixed = Array.from({ length: random.once(3) ? 1 + random.below(30) : 1 }, () =>
          random.pick(topics),
        );
        offer(mixed, random.below(random.once(10) ? 2000 : 100), 1 + random.below(3));
        if (random.once(100)) patterns = ['a.*', 'a.1', 'b', 'c'].filter(() => random.once(2));
        if (random.once(20)) say(patterns, random.below(60 * KIB));
        if (random.once(50)) session.setSendLimit(session.window.handed + random.below(20 * KIB));
        if (random.once(5)) exchange.endCycle();
      }
      say(['a.*'], 64 * MIB);
      assert.equal(
        heard().filter((text) => text[0] !== 'a').length,
        sent.filter((text) => text[0] !== 'a').length,
      );
      session.setSendLimit(Number.POSITIVE_INFINITY);
      flush();
      const streamOf = (text: string): string => text.slice(0, text.lastIndexOf(' '));
      const byStream = (texts: string[]): string[] =>
        texts.toSorted((a, b) => streamOf(a).localeCompare(streamOf(b)));
      assert.deepEqual(byStream(heard()), byStream(sent));
    });
});
