/** A stage holds the processes of one run: a broker or a cluster, and their clients. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { cpuOf, type Memory, memoryOf } from './accounting.js';
import { BrokerProcess } from './broker.js';
import type { Access, BusName, ClientName, Credentials, ServerOptions, StartOptions } from './buses/bus.js';
import { flowbusCredentials } from './buses/deployed.js';
import { GO_CLIENT } from './buses/nats-go.js';
import { besideRestate } from './buses/restate.js';
import { tokenOf } from './buses/tokens.js';
import { now, sleep } from './clock.js';
import { Role, type RoleName } from './role.js';
import type { PublisherOperations } from './roles/publisher.js';
import type { Operations } from './roles/serve.js';
import type { SubscriberOperations } from './roles/subscriber.js';

/** Missing messages count as lost when nothing has arrived for this long (ms). */
const GIVE_UP = 3000;

/** How often to check whether all messages have arrived (ms). */
const POLL_INTERVAL = 20;

/** Memory has settled when it changes by less than this fraction between polls, or after MAX_POLLS. */
const SETTLED = 0.005;
const MAX_POLLS = 20;
/** Milliseconds. */
const MEMORY_INTERVAL = 200;

/** A client in a process of its own. */
export interface Client<O extends Operations> {
  role: Role<O>;
  name: string;
}

/** Which bus to start, and how. */
export interface Setup extends Omit<ServerOptions, 'cluster'> {
  bus: BusName;
  /** Only for flowbus: another built checkout, whose broker and SDK run. Null means this one. */
  checkout: string | null;
  /** With more than one, publishers use the first node, and subscribers the second. */
  nodes: number;
  /** The authority of `tlsFile`. A cluster has its own. */
  ca?: string;
}

/** `data` is the data directory. With null the bus stores nothing. */
export function setupOf(
  bus: BusName,
  { shards, minShards }: StartOptions,
  data: string | null = null,
): Setup {
  return { bus, checkout: null, program: null, shards, minShards, data, nodes: 1 };
}

/** CPU time so far (ms) by figure name, and the time of the reading. */
export interface Usage {
  cpu: Readonly<Record<string, number | null>>;
  at: number;
}

/** CPU time per message (ns) between two readings, by figure name. `rate` is in messages per second. */
export function costs(before: Usage, after: Usage, rate: number): Record<string, number | null> {
  const perMessage = 1e9 / ((after.at - before.at) * rate);
  return Object.fromEntries(
    Object.entries(before.cpu).map(([figure, from]) => {
      const to = after.cpu[figure];
      return [figure, from === null || to === null || rate === 0 ? null : (to - from) * perMessage];
    }),
  );
}

/** The processes behind each CPU figure. A cluster adds figures for each node. */
function partsOf(nodes: readonly BrokerProcess[]): Record<string, readonly number[]> {
  const [near, far = near] = nodes;
  if (near === far) return { cpuPerDelivery: [near.pid] };
  return {
    cpuPerDelivery: nodes.map(({ pid }) => pid),
    cpuNear: [near.pid],
    cpuFar: [far.pid],
  };
}

export async function credentialsOf(bus: BusName, folder: string): Promise<Credentials> {
  return bus === 'flowbus'
    ? flowbusCredentials(folder)
    : (await import('./buses/nats.js')).natsCredentials(folder);
}

/** Starts the nodes of a cluster, and waits until they are linked. */
async function startNodes(
  { bus, nodes: count, ...rest }: Setup,
  credentials: Credentials,
): Promise<BrokerProcess[]> {
  const nodes: BrokerProcess[] = [];
  try {
    while (nodes.length < count) {
      const node = ['near', 'far'][nodes.length] ?? `node-${nodes.length + 1}`;
      const others = nodes.map(({ address }) => address!);
      const data = rest.data === null ? null : join(rest.data, node);
      const broker = await BrokerProcess.start({
        bus,
        ...rest,
        data,
        cluster: { name: node, join: others, size: count, credentials, checkout: rest.checkout },
      });
      nodes.push(broker);
      if (broker.address === null) throw new Error(`The bench does not know how ${bus} makes a cluster.`);
    }
    for (const node of nodes) await node.linked();
    return nodes;
  } catch (error) {
    await Promise.all(nodes.map((node) => node.end()));
    throw error;
  }
}

/** The executable of a client that does not run on Node, or null. */
function programOf(client: ClientName): string | null {
  return client === 'nats-go' ? GO_CLIENT : null;
}

export class Stage {
  readonly bus: BusName;
  readonly version: string;
  /** How long the broker took to start (ms). */
  readonly startedIn: number;
  readonly checkout: string | null;
  readonly #ca: string | undefined;
  readonly #nodes: readonly BrokerProcess[];
  /** The publishers' node. */
  readonly #near: BrokerProcess;
  /** The subscribers' node. Without a cluster it is the same as `#near`. */
  readonly #far: BrokerProcess;
  readonly #pids: readonly number[];
  readonly #parts: Readonly<Record<string, readonly number[]>>;
  readonly #roles: Pick<Role<Operations>, 'pid' | 'hold' | 'release' | 'end'>[] = [];

  private constructor({ bus, checkout, ca }: Setup, nodes: readonly BrokerProcess[]) {
    const [near, far = near] = nodes;
    this.#ca = ca;
    this.#nodes = nodes;
    this.bus = bus;
    this.checkout = checkout;
    this.version = near.version;
    this.startedIn = near.startedIn;
    this.#near = near;
    this.#far = far;
    this.#parts = partsOf(nodes);
    this.#pids = this.#parts.cpuPerDelivery;
  }

  /** A cluster needs `credentials`, whose folder must last until `close`. */
  static async open(setup: Setup, credentials: Credentials | null): Promise<Stage> {
    if (credentials === null)
      return new Stage(setup, [await BrokerProcess.start({ ...setup, cluster: null })]);
    return new Stage({ ...setup, ca: credentials.ca }, await startNodes(setup, credentials));
  }

  /** The token is made here, so that no client has the token library in its heap. */
  async accessOf(name: string): Promise<Access> {
    return { ca: this.#ca, token: this.#nodes.length > 1 ? await tokenOf(name) : undefined };
  }

  get url(): string {
    return this.#near.url;
  }

  /** The URL of each node. */
  get urls(): string[] {
    return this.#nodes.map(({ url }) => url);
  }

  async role<O extends Operations>(name: RoleName, program: string | null = null): Promise<Role<O>> {
    const launcher = this.bus === 'restate' ? besideRestate(this.#near.pid) : [];
    const role = await Role.start<O>(name, program, null, launcher);
    this.#roles.push(role);
    return role;
  }

  /** The CPU time of all processes of the bus so far (ms), and the time of the reading. */
  cpu(): { cpu: number | null; at: number } {
    return { cpu: cpuOf(this.#pids), at: now() };
  }

  /** The CPU time of the bus and of all clients so far (ms). */
  cpuWithClients(): number | null {
    return cpuOf([...this.#pids, ...this.#roles.map(({ pid }) => pid)]);
  }

  /** Stops all processes until `release`. */
  hold(): void {
    for (const role of [...this.#roles, ...this.#nodes.map((node) => node.role)]) role.hold();
  }

  release(): void {
    for (const role of [...this.#nodes.map((node) => node.role), ...this.#roles]) role.release();
  }

  /** Like `cpu`, but split by node. */
  usage(): Usage {
    const parts = Object.entries(this.#parts);
    // Each process is read once. Otherwise a tick between two readings keeps the parts from adding up.
    const times = new Map([...new Set(parts.flatMap(([, pids]) => pids))].map((pid) => [pid, cpuOf([pid])]));
    const sumOf = (pids: readonly number[]): number | null =>
      pids.some((pid) => times.get(pid) === null)
        ? null
        : pids.reduce((sum, pid) => sum + times.get(pid)!, 0);
    return { cpu: Object.fromEntries(parts.map(([figure, pids]) => [figure, sumOf(pids)])), at: now() };
  }

  memory(): Memory | null {
    return memoryOf(this.#pids);
  }

  /** The broker's memory once it has settled. */
  async settledMemory(): Promise<Memory | null> {
    let before = this.memory();
    for (let poll = 0; poll < MAX_POLLS && before !== null; poll++) {
      await sleep(MEMORY_INTERVAL);
      const after = this.memory();
      if (after === null || Math.abs(after.bytes - before.bytes) < before.bytes * SETTLED) return after;
      before = after;
    }
    return before;
  }

  /** The figure `shards`: how many shard processes run now. Only flowbus has it. */
  async shards(): Promise<{ shards?: number }> {
    return this.bus === 'flowbus' ? { shards: (await this.#near.shards()).length } : {};
  }

  /** How many of `subscribers` share no shard with a publisher. Ask after the load, because agents can move. */
  async acrossShards(
    publishers: readonly { name: string }[],
    subscribers: readonly { name: string }[],
  ): Promise<number | null> {
    if (this.bus !== 'flowbus' || this.#near !== this.#far) return null;
    const shardOf = ({ name }: { name: string }): Promise<number | undefined> => this.#shardOf(name);
    const homes = new Set(await Promise.all(publishers.map(shardOf)));
    return (await Promise.all(subscribers.map(shardOf))).filter((shard) => !homes.has(shard)).length;
  }

  async #shardOf(agentId: string): Promise<number | undefined> {
    const response = await this.#get(`/v1/agents?id=${agentId}`);
    return ((await response.json()) as { records: { shard: number }[] }).records[0]?.shard;
  }

  /** Throws if a process of the broker has died since the start. */
  async check(): Promise<void> {
    for (const broker of this.#nodes) await broker.check();
  }

  /** Kills a random shard without warning. Returns false if no shard runs. */
  killShard(): Promise<boolean> {
    return this.#near.killShard();
  }

  /** Starts and connects a publisher. */
  async publisher(name: string, speaks: ClientName = this.bus): Promise<Client<PublisherOperations>> {
    const role = await this.role<PublisherOperations>('publisher', programOf(speaks));
    await role.ask('connect', {
      speaks,
      url: this.#near.url,
      name,
      access: await this.accessOf(name),
      checkout: this.checkout,
    });
    return { role, name };
  }

  async subscriber(name: string, speaks: ClientName = this.bus): Promise<Client<SubscriberOperations>> {
    const role = await this.role<SubscriberOperations>('subscriber', programOf(speaks));
    await role.ask('connect', {
      speaks,
      url: this.#far.url,
      name,
      access: await this.accessOf(name),
      checkout: this.checkout,
    });
    return { role, name };
  }

  /** The number of cores that the broker keeps busy between two times of `now()`. */
  async cpuFraction(from: number, to: number): Promise<number | null> {
    await sleep(from - now());
    const before = this.cpu();
    await sleep(to - now());
    const after = this.cpu();
    if (before.cpu === null || after.cpu === null) return null;
    return (after.cpu - before.cpu) / (after.at - before.at);
  }

  /** Reads the CPU time at two times of `now()`. */
  async usages(from: number, to: number): Promise<[Usage, Usage]> {
    await sleep(from - now());
    const before = this.usage();
    await sleep(to - now());
    return [before, this.usage()];
  }

  /** Sums these flowbus metrics over all engines. In a cluster it reads the publishers' node. */
  async counters(...names: string[]): Promise<number[]> {
    const response = await this.#get('/metrics');
    const text = await response.text();
    // One line for each engine.
    return names.map((name) =>
      [...text.matchAll(new RegExp(`^${name}(?:{[^}]*})? (\\S+)$`, 'gm'))].reduce(
        (sum, [, number]) => sum + Number(number),
        0,
      ),
    );
  }

  /** The mean number of frames per WebSocket message that flowbus has received. Null if there were none. */
  async batch(): Promise<number | null> {
    if (this.bus !== 'flowbus') return null;
    const [batches, frames] = await this.counters('flowbus_batches_in_total', 'flowbus_publishes_total');
    return batches === 0 ? null : frames / batches;
  }

  /** Ends the clients, then the brokers. */
  async close(): Promise<void> {
    await Promise.all(this.#roles.map((role) => role.end()));
    await Promise.all(this.#nodes.map((broker) => broker.end()));
  }

  /** A broker that needs no token ignores it. */
  async #get(path: string): Promise<Response> {
    const headers = { Authorization: `Bearer ${await tokenOf('bench', { admin: 'read' })}` };
    return fetch(this.url.replace(/^ws/, 'http') + path, { headers });
  }
}

/** Calls `run` with a temporary data directory, and removes it afterwards. */
export async function withData<T>(run: (data: string) => Promise<T>): Promise<T> {
  const data = mkdtempSync(join(tmpdir(), 'flowbus-stored-'));
  try {
    return await run(data);
  } finally {
    rmSync(data, { recursive: true, force: true });
  }
}

/** Opens a stage for `run`, and closes it even if `run` fails. */
export function onStage<T>(setup: Setup, run: (stage: Stage) => Promise<T>): Promise<T> {
  const play = async (credentials: Credentials | null): Promise<T> => {
    const stage = await Stage.open(setup, credentials);
    try {
      const result = await run(stage);
      await stage.check();
      return result;
    } finally {
      await stage.close();
    }
  };
  return setup.nodes === 1
    ? play(null)
    : withData(async (folder) => play(await credentialsOf(setup.bus, folder)));
}

/** Like `onStage`, for several stages at once. */
export function onStages<T>(setups: readonly Setup[], run: (stages: Stage[]) => Promise<T>): Promise<T> {
  if (setups.length === 0) return run([]);
  const [first, ...rest] = setups;
  return onStage(first, (stage) => onStages(rest, (others) => run([stage, ...others])));
}

/** Returns each receiver's count, once all have `published` messages or nothing more arrives. */
export async function arrivals(
  published: number,
  counts: () => Promise<number[]>,
  interval = POLL_INTERVAL,
): Promise<number[]> {
  let before = -1;
  let since = now();
  for (;;) {
    const received = await counts();
    if (received.every((count) => count >= published)) return received;
    const total = received.reduce((sum, count) => sum + count, 0);
    if (total !== before) {
      before = total;
      since = now();
    } else if (now() - since > GIVE_UP) return received;
    await sleep(interval);
  }
}
