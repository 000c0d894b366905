import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { TimelineWriter } from '../../../../lib/client/tasks/timeline-writer.js';
import { Semaphore } from '../../../../lib/queues/semaphore.js';
import { OwnTime } from '../../shards/serving/cluster/own-time.js';

const ROOM = 60_000;
const MIB = 1024 * 1024;

describe('The writer of events', () => {
  let sent: string[];
  let broker: Promise<void>;
  let pieces: string[];
  let isLive: boolean;
  let isOnDemand: boolean;
  /** Null lets each piece go in the next turn. */
  let held: (() => void)[] | null;
  let writer: TimelineWriter;
  let time: OwnTime;
  /** Null lets all text go at once. */
  let turns: Semaphore | null;

  /** No event is answered until the returned function is called. */
  function goAway(): () => void {
    let comeBack = (): void => {};
    broker = new Promise((resolve) => {
      comeBack = resolve;
    });
    return comeBack;
  }

  beforeEach(() => {
    time = new OwnTime(1);
    sent = [];
    pieces = [];
    isLive = true;
    isOnDemand = false;
    held = null;
    broker = Promise.resolve();
    turns = null;
    writer = new TimelineWriter({
      room: () => ROOM,
      send: async ({ kind, ms }) => {
        sent.push(`<${ms ?? kind}>`);
        await broker;
        return null;
      },
      sendText: async (text) => {
        sent.push(Buffer.from(text).toString());
        await broker;
        return isOnDemand;
      },
      isLive: () => isLive,
      whenOpen: (send) => (held === null ? void turn().then(send) : held.push(send)),
      sendPiece: (text, textEnd) => pieces.push(`${Buffer.from(text)}@${textEnd}`),
      inTurn: (send) => turns?.run(send) ?? send(),
    });
  });
  afterEach(() => time.end());

  /** Writes a dot in each millisecond. */
  async function writeFor(ms: number): Promise<void> {
    for (let n = 0; n < ms; n++) {
      void writer.write('.');
      await turn();
      time.pass(1);
    }
  }

  it('stores the first write at once, shows later ones in pieces, and stores those within a second', async () => {
    void writer.write('first');
    assert.deepEqual(sent, ['first']);
    await writeFor(3);
    assert.deepEqual([sent, pieces], [['first'], ['.@6', '.@7', '.@8']]);
    time.pass(850);
    assert.deepEqual(sent, ['first', '...']);
  });

  it('stores text every 5 s if the home stores pieces on demand, and at once when the home may have lost pieces', async () => {
    isOnDemand = true;
    void writer.write('first');
    await writeFor(1);
    for (let ms = 0; ms < 5000 && sent.length < 2; ms++) time.pass(1);
    await writeFor(2);
    time.pass(4990);
    assert.deepEqual(sent, ['first', '.']);
    time.pass(10);
    await writeFor(3);
    writer.storeText();
    assert.deepEqual(sent, ['first', '.', '..', '...']);
  });

  it('merges all that is written while no piece may go', async () => {
    held = [];
    void writer.write('first');
    await writeFor(5);
    assert.deepEqual([pieces, held.length], [[], 1]);
    held[0]();
    assert.deepEqual(pieces, ['.....@10']);
  });

  it('joins the writes of one turn into a piece, and counts its position in bytes', async () => {
    void writer.write('ä');
    for (const text of ['😀', '\ud83d', '\ude00', '!']) void writer.write(text);
    await turn();
    assert.deepEqual(pieces, ['😀😀!@11']);
  });

  it('shows no text before the event that precedes it is stored', async () => {
    void writer.write('one');
    await turn();
    const comeBack = goAway();
    const progress = writer.add({ kind: 'progress' });
    void writer.write('two');
    await turn();
    assert.deepEqual(pieces, []);
    comeBack();
    await progress;
    await turn();
    await turn();
    assert.deepEqual(pieces, ['two@6']);
  });

  it('stores text at once when 8 KiB have been shown', async () => {
    void writer.write('first');
    for (let n = 0; n < 3; n++) {
      void writer.write('ä'.repeat(2000));
      await turn();
    }
    assert.deepEqual([pieces.length, sent], [2, ['first', 'ä'.repeat(6000)]]);
  });

  it('stores text ten times a second for a broker that takes no pieces', async () => {
    isLive = false;
    void writer.write('first');
    await writeFor(200);
    assert.deepEqual([sent, pieces], [['first', '.'.repeat(100), '.'.repeat(100)], []]);
  });

  /** Another task has the only turn, until the returned function is called. */
  function takeTurn(): () => void {
    const comeBack = goAway();
    turns = new Semaphore(1);
    void turns.run(() => broker);
    return comeBack;
  }

  it('sends all that is written before its turn in one event, and later events behind it', async () => {
    const giveTurn = takeTurn();
    void writer.write('one ');
    await turn();
    void writer.write('two');
    const done = writer.add({ kind: 'done' });
    await turn();
    assert.deepEqual(sent, []);
    giveTurn();
    await done;
    assert.deepEqual(sent, ['one two', '<done>']);
  });

  it('passes its turn on if its text was dropped meanwhile', async () => {
    const giveTurn = takeTurn();
    void writer.write('dropped');
    writer.clear();
    giveTurn();
    await writer.add({ kind: 'done' });
    assert.deepEqual([sent, turns!.count], [['<done>'], 0]);
  });

  it('keeps only the newest text and progress while the broker is away', async () => {
    const comeBack = goAway();
    for (let n = 0; n < 1000; n++) {
      void writer.write('😀'.repeat(5000));
      void writer.addProgress({ kind: 'progress', ms: n }, assert.fail);
    }
    await turn();
    assert.equal(sent.length, 1);
    comeBack();
    await writer.add({ kind: 'done' });
    const events = sent.filter((one) => one.startsWith('<'));
    assert.deepEqual([events.length, events[0], ...events.slice(-2)], [101, '<900>', '<999>', '<done>']);
    const text = sent.filter((one) => !one.startsWith('<')).join('');
    assert.ok(text.length >= 4 * MIB && text.length <= 8 * MIB + 10_000, `${text.length}`);
    assert.ok(!text.includes('\ufffd'));
  });

  it('drops no progress that is awaited, even much later', async () => {
    const comeBack = goAway();
    const report = (ms: number) => writer.addProgress({ kind: 'progress', ms }, assert.fail);
    const awaited = Promise.all(Array.from({ length: 500 }, (_, n) => report(n)));
    const awaitedLater = Array.from({ length: 500 }, (_, n) => report(500 + n));
    await turn();
    comeBack();
    await awaited;
    assert.deepEqual(
      sent.slice(0, 500),
      Array.from({ length: 500 }, (_, n) => `<${n}>`),
    );
    await Promise.all(awaitedLater);
    assert.deepEqual([sent.length, new Set(sent).size], [1000, 1000]);
  });

  it('puts the text of a rewrite behind its event, and before all that is written meanwhile', async () => {
    void writer.write('old');
    await writer.rewrite({ kind: 'checkpoint' }, async () => {
      void writer.write('later');
      return { text: `kept ${sent} `, gap: false };
    });
    await writer.add({ kind: 'done' });
    assert.deepEqual(sent, ['old', '<checkpoint>', 'kept old later', '<done>']);
  });

  it('holds back a handler that awaits its writes, and then loses nothing', async () => {
    const comeBack = goAway();
    let written = 0;
    const writing = (async () => {
      for (; written < 10 * MIB; written += ROOM) await writer.write('x'.repeat(ROOM));
    })();
    await turn();
    assert.ok(written < MIB);
    comeBack();
    await writing;
    await writer.add({ kind: 'done' });
    assert.equal(sent.join('').length, written + '<done>'.length);
  });
});
