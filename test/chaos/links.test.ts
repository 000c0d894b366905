import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { closeSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { ASLEEP, AWAKE, Doorbell, Ringer } from '../../shards/base/links/doorbell.js';
import { type LinkReader, MAX_RECORD, RecordKind } from '../../shards/base/links/links.js';
import { openPipe, type Pipe } from '../../shards/base/memory/unnamed.js';
import { copyOfDescriptor, SharedRings } from '../support/segments.js';
import { until } from '../support/until.js';
import { LinkPeer } from './link-peer.js';
import type { Answer, Command } from './link-program.js';

const PROGRAM = fileURLToPath(new URL('./link-program.js', import.meta.url));
const WORKERS = 3;

/** A worker in another process. */
class Program {
  readonly process: ChildProcess;

  constructor(child: ChildProcess) {
    this.process = child;
  }

  send(command: Command): void {
    this.process.send(command);
  }

  async ask(command: Command): Promise<Answer> {
    this.send(command);
    const [answer] = (await once(this.process, 'message')) as [Answer];
    return answer;
  }

  async end(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    if (this.process.exitCode !== null || this.process.signalCode !== null) return;
    const exit = once(this.process, 'exit');
    this.process.kill(signal);
    await exit;
  }
}

/** The rings of a node, and all workers that a test starts on them. */
class Workers extends SharedRings {
  readonly #programs: Program[] = [];

  async peer(slot: number): Promise<LinkPeer> {
    const peer = new LinkPeer(this.open(slot));
    await peer.links.start(peer);
    return peer;
  }

  async program(slot: number): Promise<Program> {
    const child = fork(PROGRAM, [String(slot)], {
      stdio: [0, 1, 2, 'ipc', this.fd, ...this.doorbells.flat()],
    });
    const program = new Program(child);
    this.#programs.push(program);
    await once(child, 'message');
    return program;
  }

  async end(): Promise<void> {
    await Promise.all(this.#programs.map((program) => program.end()));
    await this[Symbol.asyncDispose]();
  }
}

interface Got {
  from: number;
  urgent: boolean;
  kind: RecordKind;
  stamp: number;
  bytes: Buffer;
}

/** Keeps all it reads. */
class Keeper implements LinkReader {
  readonly got: Got[] = [];
  batchEnds = 0;

  onRecord(
    from: number,
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    this.got.push({ from, urgent, kind, stamp, bytes: Buffer.from(src.slice(start, end)) });
    return true;
  }

  onBatchEnd(): void {
    this.batchEnds++;
  }
}

describe('links', function () {
  this.timeout(60_000);
  let workers: Workers;

  beforeEach(() => {
    workers = new Workers(WORKERS, 256 * 1024, 1024 * 1024);
  });

  afterEach(() => workers.end());

  it('pass records whole, in order, with kind and stamp, on two paths', async () => {
    const [a, b] = [workers.open(0), workers.open(1)];
    const keeper = new Keeper();
    await a.start(new Keeper());
    await b.start(keeper);
    const src = Buffer.from('--urgent--bulk--');
    const large = Buffer.alloc(MAX_RECORD, 'large');
    assert.equal(a.to(1), a.to(1));
    assert.ok(a.to(1).write(true, RecordKind.reset, 0, src, 2, 8));
    assert.ok(a.to(1).write(false, RecordKind.control, 0xffffffff, src, 10, 14));
    assert.ok(a.to(1).write(false, RecordKind.frames, 1, large, 0, large.length));
    assert.ok(a.to(1).write(false, RecordKind.frames, 2, src, 0, 0));
    a.to(1).flush();
    await until('four records', () => keeper.got.length === 4);
    const urgent = keeper.got.filter((got) => got.urgent);
    assert.deepEqual(urgent, [
      { from: 0, urgent: true, kind: RecordKind.reset, stamp: 0, bytes: Buffer.from('urgent') },
    ]);
    const bulk = keeper.got.filter((got) => !got.urgent);
    assert.deepEqual(
      bulk.map((got) => [got.from, got.kind, got.stamp, got.bytes.length]),
      [
        [0, RecordKind.control, 0xffffffff, 4],
        [0, RecordKind.frames, 1, MAX_RECORD],
        [0, RecordKind.frames, 2, 0],
      ],
    );
    assert.ok(bulk[1].bytes.equals(large));
    await until('the end of the batch', () => keeper.batchEnds > 0);
  });

  it('refuse oversized records, and have no link to the worker itself', async () => {
    const links = workers.open(0);
    const large = new Uint8Array(MAX_RECORD + 1);
    assert.throws(() => links.to(1).write(true, RecordKind.frames, 0, large, 0, large.length), RangeError);
    assert.throws(() => links.to(1).write(true, RecordKind.frames, 0, large, 4, 3), RangeError);
    assert.throws(() => links.to(0), RangeError);
    assert.throws(() => links.to(WORKERS), RangeError);
  });

  it('keep records written before the peer starts to read', async () => {
    const a = workers.open(0);
    a.to(1).write(false, RecordKind.frames, 0, Buffer.from('early'), 0, 5);
    a.to(1).flush();
    const keeper = new Keeper();
    workers.open(1).start(keeper);
    await until('the record', () => keeper.got.length === 1);
    assert.equal(keeper.got[0].bytes.toString(), 'early');
  });

  it('return false when full, call onBatchEnd when there is room, and lose nothing', async () => {
    const a = await workers.peer(0);
    for (const urgent of [true, false]) a.flood(1, urgent, 0, 100_000);
    assert.ok(a.refusals >= 2);
    assert.ok(a.flooding);
    const before = a.batches;
    const b = await workers.peer(1);
    for (const urgent of [true, false]) {
      await until('all records', () => b.path(0, urgent).count === 100_000);
      assert.deepEqual(b.path(0, urgent), {
        count: 100_000,
        generation: 0,
        last: 99_999,
        gaps: 0,
        errors: 0,
      });
    }
    assert.ok(a.batches > before);
  });

  it('carry floods between three processes, each to each', async () => {
    const count = 60_000;
    const here = await workers.peer(0);
    const programs = await Promise.all([workers.program(1), workers.program(2)]);
    for (const urgent of [true, false]) {
      for (const to of [1, 2]) here.flood(to, urgent, 0, count);
      for (const [i, program] of programs.entries()) {
        for (let to = 0; to < WORKERS; to++) {
          if (to !== i + 1) program.send({ op: 'flood', to, urgent, generation: 0, count });
        }
      }
    }
    const whole = { count, generation: 0, last: count - 1, gaps: 0, errors: 0 };
    const keys = (peers: number[]) => peers.flatMap((peer) => [`${peer} urgent`, `${peer} bulk`]);
    await until('all records here', () => keys([1, 2]).every((key) => here.paths.get(key)?.count === count));
    for (const key of keys([1, 2])) assert.deepEqual(here.paths.get(key), whole);
    for (const [i, program] of programs.entries()) {
      const others = keys([0, 1, 2].filter((slot) => slot !== i + 1));
      let answer: Answer = {};
      await until('all records there', async () => {
        answer = await program.ask({ op: 'stats' });
        return others.every((key) => answer.stats?.[key]?.count === count);
      });
      for (const key of others) assert.deepEqual(answer.stats?.[key], whole);
    }
  });

  it('lose no wake-up: pings at every moment around falling asleep', async () => {
    await workers.program(1);
    const peers = [await workers.peer(0), await workers.peer(2)];
    const ping = (peer: LinkPeer) =>
      new Promise<void>((resolve, reject) => {
        const limit = setTimeout(() => reject(new Error('no pong within 30 s')), 30_000);
        peer.onPong = () => {
          clearTimeout(limit);
          resolve();
        };
        peer.ping(1);
      });
    const rounds = 1500;
    for (let round = 0; round < rounds; round++) {
      await Promise.all(peers.map(ping));
      // The reader stays awake for about 100 µs: the next ping comes 0 to 300 µs after this pong.
      const end = performance.now() + (0.3 * round) / rounds;
      while (performance.now() < end);
    }
    for (const peer of peers) assert.equal(peer.pongs, rounds);
  });

  it('stay idle without traffic', async () => {
    const [one, two] = await Promise.all([workers.program(1), workers.program(2)]);
    one.send({ op: 'flood', to: 2, urgent: true, generation: 0, count: 10 });
    await until('the records', async () => {
      const { stats } = await two.ask({ op: 'stats' });
      return stats?.['1 urgent']?.count === 10;
    });
    // The command, its timer and its answer take some turns; worker 0 never came. A poll each 50 ms would add 8.
    for (const program of [one, two]) {
      await until('rest', async () => ((await program.ask({ op: 'turns', time: 400 })).turns ?? 99) <= 6);
    }
  });

  it('continue with the successor of a killed writer, after all records of the old one', async () => {
    const here = await workers.peer(0);
    const stats = here.path(1, false);
    for (let generation = 1; generation <= 3; generation++) {
      const program = await workers.program(1);
      program.send({ op: 'flood', to: 0, urgent: false, generation, count: 2_000_000 });
      const enough = stats.count + 1000;
      await until('records', () => stats.generation === generation && stats.count > enough);
      await program.end('SIGKILL');
      await new Promise<void>((resolve) => here.links.drain(1, resolve));
      const { count } = stats;
      for (let turns = 0; turns < 3; turns++) await new Promise(setImmediate);
      assert.equal(stats.count, count);
    }
    const last = await workers.program(1);
    last.send({ op: 'flood', to: 0, urgent: false, generation: 4, count: 10 });
    await until('the last generation', () => stats.generation === 4 && stats.last === 9);
    assert.equal(stats.errors, 0);
    assert.equal(stats.gaps, 0);
  });

  it('continue with the successor of a killed reader', async () => {
    const here = await workers.peer(0);
    const count = 1_000_000;
    let reader = await workers.program(1);
    here.flood(1, false, 0, count);
    for (let kills = 0; kills < 3 && here.flooding; kills++) {
      await until(
        'records',
        async () => ((await reader.ask({ op: 'stats' })).stats?.['0 bulk']?.count ?? 0) > 1000,
      );
      await reader.end('SIGKILL');
      reader = await workers.program(1);
    }
    // A killed reader may have read the whole flood, so its successor gets a few records of its own.
    await until('the flood', () => !here.flooding);
    here.flood(1, false, 1, 10);
    let answer: Answer = {};
    await until('the end', async () => {
      answer = await reader.ask({ op: 'stats' });
      const stats = answer.stats?.['0 bulk'];
      return stats?.generation === 1 && stats.last === 9;
    });
    assert.equal(answer.stats?.['0 bulk'].errors, 0);
    // Its first record is not number 0.
    assert.ok((answer.stats?.['0 bulk'].gaps ?? 9) <= 1);
  });

  it('wake a reader that is the successor of a killed one', async () => {
    const here = await workers.peer(0);
    for (let incarnation = 0; incarnation < 4; incarnation++) {
      const program = await workers.program(1);
      for (let i = 0; i < 3; i++) {
        const before = here.pongs;
        here.ping(1);
        await until('a pong', () => here.pongs > before);
      }
      await program.end('SIGKILL');
      await new Promise<void>((resolve) => here.links.drain(1, resolve));
    }
  });

  it('deliver the records that were written before a close', async () => {
    const a = workers.open(0);
    const keeper = new Keeper();
    const b = workers.open(1);
    await a.start(new Keeper());
    await b.start(keeper);
    a.to(1).write(false, RecordKind.frames, 0, Buffer.from('last'), 0, 4);
    await a.close();
    await a.close();
    await until('the last record', () => keeper.got.length === 1);
  });

  it('let a process end on its own after close', async () => {
    const program = await workers.program(1);
    const here = await workers.peer(0);
    here.ping(1);
    await until('a pong', () => here.pongs === 1);
    const exit = once(program.process, 'exit');
    assert.deepEqual(await program.ask({ op: 'close' }), { closed: true });
    assert.deepEqual(await exit, [0, null]);
  });

  it('set aside a record that has crashed two readers', async () => {
    const here = await workers.peer(0);
    here.flood(1, false, 0, 5);
    here.deadly(1);
    here.flood(1, false, 0, 7);
    for (let deaths = 0; deaths < 2; deaths++) {
      const program = await workers.program(1);
      if (program.process.signalCode === null) await once(program.process, 'exit');
    }
    const third = await workers.program(1);
    await until('what lay behind it', async () => {
      const { stats, poison } = await third.ask({ op: 'stats' });
      assert.deepEqual(poison, ['die!']);
      return stats?.['0 bulk']?.count === 7;
    });
  });
});

describe('doorbell', () => {
  const words = new Int32Array(1);
  let pipe: Pipe;
  let rings: number;
  let doorbell: Doorbell;
  let ringer: Ringer;

  const listen = () => new Doorbell(copyOfDescriptor(pipe[0]), 0, () => rings++);

  beforeEach(() => {
    pipe = openPipe();
    rings = 0;
    doorbell = listen();
    ringer = new Ringer(words, 0, pipe[1], 0);
    words[0] = ASLEEP;
  });

  afterEach(() => {
    doorbell.close();
    for (const fd of pipe) closeSync(fd);
  });

  it('rings once for a sleeping worker, and never for one that is awake', async () => {
    ringer.ring();
    assert.equal(words[0], AWAKE);
    ringer.ring();
    await until('the byte', () => rings === 1);
    words[0] = ASLEEP;
    ringer.ring();
    await until('another', () => rings === 2);
  });

  it('is heard by the successor of the worker that it rang for', async () => {
    doorbell.close();
    ringer.ring();
    doorbell = listen();
    await until('the byte', () => rings === 1);
  });
});
