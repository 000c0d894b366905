/**
 * A node with two shards, a worker and an asker, all with the counter. It runs rounds of tasks in a fixed shape, and
 * sums up what each round has caused. Frames are counted between agents and broker, and records in the journal's files.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { WebSocket, WebSocketServer } from 'ws';
import { FrameType, OFFSET_TOTAL, OFFSET_TYPE, readU32 } from '../../../lib/wire/frame.js';
import { Database } from '../../../shards/archive/database.js';
import { currentArchive } from '../../../shards/archive/files.js';
import { mailboxNamed } from '../../../shards/archive/lookups.js';
import { journalDir, segmentPath, segmentsIn, slotsIn } from '../../../shards/journal/directory.js';
import { RecordType, walkSegment } from '../../../shards/journal/records.js';
import { HomeSlots } from '../../../shards/mailboxes/home-slots.js';
import type { RunningNode } from '../../../shards/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { nameOn, startBroker } from '../broker/node.js';
import type { Kind } from './cost-agent-program.js';
import type { Party, Reading } from './cost-counter.js';

export interface Load {
  kind: Kind;
  /** The shards of its mailboxes, which take turns. The agents are on shard 0. */
  homes: number[];
}

/** For one task. The shards are summed up, and so are their threads. */
export type Counts = Record<keyof Traffic | keyof Written | `${Party}.${keyof Reading}`, number>;
type Traffic = { frames: number; frameBytes: number };
type Written = { journalMessages: number; journalRecords: number; journalBytes: number };

const HOST = '127.0.0.1';
const SHARDS = 2;
const AGENTS = ['worker', 'asker'] as const;
/** The tasks in flight. They fit into all windows of the SDK and the broker, so none takes a slower path by chance. */
const WAVE = 128;
/** One full batch of the archive. */
const ROUND = 512;
/** More than a mailbox needs to count as busy. */
const WARM_UP = 320;
/** A shard that has not archived its tasks gets a further check after this long (ms). */
const CHECK_AGAIN = 2000;
/** Time causes these, not tasks. */
const TIMED_FRAMES: readonly number[] = [FrameType.ping, FrameType.pong, FrameType.clock];

const programOf = (name: string): string => fileURLToPath(new URL(`./${name}.js`, import.meta.url));

function capabilityOn(slot: number, name: string): string {
  const homes = new HomeSlots(SHARDS);
  for (let number = 0; ; number++)
    if (homes.ofName(`capability:${name}-${number}`) === slot) return `${name}-${number}`;
}

/** The other end of `serve` in `cost-counter.ts`. */
class Counter {
  readonly socket: Socket;
  party: Party | undefined;
  readonly #lines: AsyncIterator<string>;

  constructor(socket: Socket) {
    this.socket = socket;
    this.#lines = createInterface(socket)
      .on('error', () => {})
      [Symbol.asyncIterator]();
    this.#answer<Party>().then(
      (party) => (this.party = party),
      () => {},
    );
  }

  call<T>(...command: unknown[]): Promise<T> {
    this.socket.write(`${JSON.stringify(command)}\n`);
    return this.#answer();
  }

  async #answer<T>(): Promise<T> {
    const line = await this.#lines.next();
    assert.ok(!line.done, `The ${this.party} has ended.`);
    const { value, error } = JSON.parse(line.value);
    if (error !== undefined) throw new Error(error);
    return value;
  }
}

/** Passes an agent's messages on, counts their frames, and can hold back those of the broker. */
class Relay {
  readonly server = new WebSocketServer({ host: HOST, port: 0 });
  #held: (() => void)[] | null = null;

  constructor(brokerUrl: string, traffic: Traffic) {
    const count = (batch: Buffer): void => {
      for (let at = 0; at < batch.length; at += readU32(batch, at + OFFSET_TOTAL)) {
        if (TIMED_FRAMES.includes(batch[at + OFFSET_TYPE])) continue;
        traffic.frames++;
        traffic.frameBytes += readU32(batch, at + OFFSET_TOTAL);
      }
    };
    this.server.on('connection', (agent, { url }) => {
      const broker = new WebSocket(new URL(url!, brokerUrl), agent.protocol);
      agent.pause();
      broker.on('open', () => agent.resume());
      agent.on('message', (batch: Buffer) => {
        count(batch);
        broker.send(batch);
      });
      broker.on('message', (batch: Buffer) => {
        count(batch);
        if (this.#held === null) agent.send(batch);
        else this.#held.push(() => agent.send(batch));
      });
      agent.on('error', () => {}).on('close', () => broker.terminate());
      broker.on('error', () => {}).on('close', () => agent.terminate());
    });
  }

  async holdDuring(work: () => Promise<void>): Promise<void> {
    const held: (() => void)[] = [];
    this.#held = held;
    try {
      await work();
    } finally {
      this.#held = null;
      for (const send of held) send();
    }
  }
}

export class Rig {
  readonly #dataDir = tempDir('cost');
  readonly #counters: Counter[] = [];
  readonly #server = createServer({ noDelay: true }, (socket) => this.#counters.push(new Counter(socket)));
  readonly #traffic: Traffic = { frames: 0, frameBytes: 0 };
  readonly #relays = new Map<Party, Relay>();
  readonly #agents: ChildProcess[] = [];
  /** By file of a journal: the bytes that have been counted. */
  readonly #counted = new Map<string, number>();
  /** By capability. */
  readonly #asked = new Map<string, number>();
  #node: RunningNode | undefined;
  #archive: Database | undefined;
  #loads = 0;

  async start(): Promise<void> {
    await once(this.#server.listen(0, HOST), 'listening');
    process.env.COST_PORT = String((this.#server.address() as AddressInfo).port);
    for (const party of AGENTS)
      this.#agents.push(
        spawn(process.execPath, [programOf('cost-agent-program'), party], { stdio: 'inherit' }),
      );
    this.#node = await startBroker(
      { shards: SHARDS, dataDir: this.#dataDir },
      { exec: programOf('cost-shard-program') },
    );
    await this.#untilCounted('shard', SHARDS);
    for (const party of AGENTS) {
      const relay = new Relay(this.#node.url, this.#traffic);
      this.#relays.set(party, relay);
      await once(relay.server, 'listening');
      const url = `ws://${HOST}:${(relay.server.address() as AddressInfo).port}`;
      await this.#untilCounted(party, 1);
      await this.#tell(party, 'connect', url, nameOn(0, party, SHARDS));
    }
    // Some shortcuts begin only when the archive exists.
    await this.#run('plain', await this.#work({ kind: 'plain', homes: [0, 1] }), 2);
    await this.#untilCounted('thread', SHARDS);
  }

  async stop(): Promise<void> {
    delete process.env.COST_PORT;
    const running = this.#agents.filter((agent) => agent.kill('SIGKILL'));
    await Promise.all(running.map((agent) => once(agent, 'exit')));
    for (const { socket } of this.#counters) socket.destroy();
    await this.#node?.stop();
    for (const { server } of this.#relays.values()) server.close();
    this.#server.close();
  }

  /** Warms the load up, on mailboxes of its own. Resolves with the function that runs and counts a round. */
  async prepare(load: Load): Promise<() => Promise<Counts>> {
    const capabilities = await this.#work(load);
    await this.#run(load.kind, capabilities, WARM_UP * capabilities.length);
    await this.#read();
    return async () => {
      await this.#run(load.kind, capabilities, ROUND);
      const sums = Object.entries(await this.#read());
      return Object.fromEntries(sums.map(([name, sum]) => [name, sum / ROUND])) as Counts;
    };
  }

  #all(party: Party): Counter[] {
    return this.#counters.filter((counter) => counter.party === party);
  }

  #untilCounted(party: Party, count: number): Promise<void> {
    return until(`a counter in each ${party}`, () => this.#all(party).length >= count);
  }

  async #tell(party: Party, ...command: unknown[]): Promise<void> {
    await Promise.all(this.#all(party).map((counter) => counter.call(...command)));
  }

  async #work({ kind, homes }: Load): Promise<string[]> {
    const capabilities = homes.map((slot) => capabilityOn(slot, `load${this.#loads++}`));
    await this.#tell('worker', 'work', kind, capabilities, WAVE);
    return capabilities;
  }

  /** Resolves when the tasks have left the shards for the archive. */
  async #run(kind: Kind, capabilities: string[], tasks: number): Promise<void> {
    for (let left = tasks; left > 0; left -= WAVE) {
      // A result that is there before its asker waits for it takes another path. So the jobs arrive after that.
      const ask = (): Promise<void> => this.#tell('asker', 'ask', kind, capabilities, Math.min(left, WAVE));
      await this.#relays.get('worker')!.holdDuring(ask);
      await this.#tell('asker', 'results');
    }
    for (const name of capabilities)
      this.#asked.set(name, (this.#asked.get(name) ?? 0) + tasks / capabilities.length);
    let checkAt = 0;
    await until('all tasks in the archive', async () => {
      if (performance.now() >= checkAt) {
        await this.#tell('shard', 'untilIdle');
        await this.#tell('shard', 'check');
        await this.#tell('shard', 'untilIdle');
        checkAt = performance.now() + CHECK_AGAIN;
      }
      return capabilities.every((name) => this.#archived(name) === this.#asked.get(name));
    });
    await this.#tell('shard', 'untilIdle');
  }

  #archived(capability: string): number {
    const path = currentArchive(this.#dataDir);
    if (path === null) return 0;
    this.#archive ??= new Database(path);
    return this.#archive.hasSchema
      ? (mailboxNamed(this.#archive, `capability:${capability}`)?.tasks ?? 0)
      : 0;
  }

  /** The sums since the previous call. */
  async #read(): Promise<Record<string, number>> {
    const sums: Record<string, number> = {};
    for (const counter of this.#counters)
      for (const [name, count] of Object.entries(await counter.call<Reading>('read'))) {
        const key = `${counter.party}.${name}`;
        sums[key] = (sums[key] ?? 0) + count;
      }
    Object.assign(sums, this.#traffic, this.#readJournals());
    Object.assign(this.#traffic, { frames: 0, frameBytes: 0 });
    return sums;
  }

  /** A journal keeps its last 16 MiB, which is more than a round writes. */
  #readJournals(): Written {
    const written = { journalMessages: 0, journalRecords: 0, journalBytes: 0 };
    const count = (bytes: Buffer, start: number): void => {
      written.journalRecords++;
      if (bytes[start + 4] === RecordType.message) written.journalMessages++;
    };
    for (const dir of slotsIn(this.#dataDir).map((slot) => journalDir(this.#dataDir, slot)))
      for (const path of segmentsIn(dir).map((number) => segmentPath(dir, number))) {
        const counted = this.#counted.get(path) ?? 0;
        const rest = readFileSync(path).subarray(counted);
        const { end } = walkSegment(rest, count, (from, to) => rest.subarray(from, to));
        written.journalBytes += end;
        this.#counted.set(path, counted + end);
      }
    return written;
  }
}
