/** Controls the process that runs one server of a bus. */
import type { BusName, ServerOptions } from './buses/bus.js';
import { now, sleep } from './clock.js';
import { Role } from './role.js';
import type { BrokerOperations } from './roles/broker.js';

/** How long a broker may take to start and restore its stored messages (ms). */
const START_LIMIT = 120_000;

/** How long two nodes may take to link, and how often to check (ms). */
const LINK_LIMIT = 30_000;
const POLL_INTERVAL = 20;

export class BrokerProcess {
  readonly url: string;
  readonly version: string;
  /** The address at which other nodes join. Null outside a cluster. */
  readonly address: string | null;
  /** How long the broker took to start (ms). */
  readonly startedIn: number;
  /** The first process. All other processes of the broker descend from it. */
  readonly pid: number;
  readonly role: Role<BrokerOperations>;
  /** The processes at the start that the bench has not killed. The death of one spoils the run. */
  #expected: readonly number[];

  private constructor(
    role: Role<BrokerOperations>,
    server: { url: string; version: string; address: string | null },
    startedIn: number,
    { pids }: { pids: number[] },
  ) {
    this.url = server.url;
    this.version = server.version;
    this.address = server.address;
    this.startedIn = startedIn;
    this.pid = pids[0];
    this.role = role;
    this.#expected = pids;
  }

  static async start({
    checkout,
    ...setup
  }: ServerOptions & { bus: BusName; checkout: string | null }): Promise<BrokerProcess> {
    // In a cluster, our own role starts the other checkout's command line.
    const role = await Role.start<BrokerOperations>('broker', null, setup.cluster === null ? checkout : null);
    try {
      const before = now();
      const server = await role.ask('start', setup, START_LIMIT);
      const startedIn = now() - before;
      return new BrokerProcess(role, server, startedIn, await role.ask('processes', null));
    } catch (error) {
      await role.end();
      throw error;
    }
  }

  /** Resolves when there is a link with another node. */
  async linked(): Promise<void> {
    const limit = now() + LINK_LIMIT;
    while (!(await this.role.ask('linked', null))) {
      if (now() > limit) throw new Error(`There is no link between the nodes after ${LINK_LIMIT} ms.`);
      await sleep(POLL_INTERVAL);
    }
  }

  /** Throws if a process of the broker has died since the start. */
  async check(): Promise<void> {
    const { pids } = await this.role.ask('processes', null);
    if (!this.#expected.every((pid) => pids.includes(pid)))
      throw new Error('A process of the broker died in this run.');
  }

  /** The process ids of the shards that run now. */
  async shards(): Promise<number[]> {
    const { pids } = await this.role.ask('processes', null);
    return pids.filter((pid) => pid !== this.pid);
  }

  /** Kills a random shard. Returns false if no shard runs. */
  async killShard(): Promise<boolean> {
    const shards = await this.shards();
    if (shards.length === 0) return false;
    const victim = shards[Math.floor(Math.random() * shards.length)];
    this.#expected = this.#expected.filter((pid) => pid !== victim);
    return process.kill(victim, 'SIGKILL');
  }

  end(): Promise<void> {
    return this.role.end();
  }
}
