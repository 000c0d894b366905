/** A broker of a cluster in its own process. It restarts on the same ports. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { freePort } from '../support/ports.js';
import { until } from '../support/until.js';
import { metric } from './broker/node.js';
import { type Ready, Run } from './cli/run.js';

export { freePort };

export class Member {
  readonly name: string;
  readonly #dir: string;
  readonly #runs: Run[];
  readonly #flags: readonly string[];
  #ready: (Ready & { mesh: string[] }) | null = null;
  run: Run | null = null;
  /** The program of another release. Undefined selects this release. */
  program: string | undefined;
  env: NodeJS.ProcessEnv = {};
  /** The token of its HTTP calls, if the broker requires one. */
  token: string | undefined;

  /** Works in `dir`. Each run is added to `runs`, so that the caller can end it. */
  constructor(dir: string, runs: Run[], name: string, ...flags: string[]) {
    this.name = name;
    this.#dir = dir;
    this.#runs = runs;
    this.#flags = flags;
  }

  async start(): Promise<void> {
    const port = this.#ready?.port ?? (await freePort());
    const flags = ['--node', this.name, '--port', String(port), '--resume-window', '300ms', ...this.#flags];
    const run = new Run(
      ['start', '--json', '--log-level', 'warn', ...flags],
      this.env,
      this.#dir,
      this.program,
    );
    this.run = run;
    this.#runs.push(run);
    await run.until('ready line', () => run.out.includes('\n'));
    this.#ready = JSON.parse(run.lines[0]);
  }

  get url(): string {
    return this.#ready!.url;
  }

  /** The address at which other nodes join it. */
  get address(): string {
    return this.#ready!.mesh[0];
  }

  get pid(): number {
    return this.#ready!.pid;
  }

  fetch(path: string, init?: RequestInit): Promise<Response> {
    const headers = new Headers(init?.headers);
    if (this.token !== undefined) headers.set('authorization', `Bearer ${this.token}`);
    return fetch(new URL(path, this.url.replace('ws', 'http')), { ...init, headers });
  }

  async nodes(): Promise<ClusterNode[]> {
    const response = await this.fetch('/v1/cluster');
    return response.ok ? ((await response.json()) as { nodes: ClusterNode[] }).nodes : [];
  }

  /** The sum over its workers. */
  metric(name: string): Promise<number> {
    return metric({ address: { host: '127.0.0.1', port: this.#ready!.port } }, name);
  }

  async stateOf(name: string): Promise<string | undefined> {
    return (await this.nodes()).find(({ node }) => node === name)?.state;
  }

  async kill(): Promise<void> {
    this.run?.child.kill('SIGKILL');
    await this.run?.ended;
  }
}

/** Waits until every member sees the others as alive, is linked to them, and knows their addresses. */
export async function untilComplete(members: readonly Member[]): Promise<void> {
  const linked = ({ state, roundTrip, addresses }: ClusterNode, i: number) =>
    state === 'alive' && (i === 0 || (roundTrip !== null && addresses.length > 0));
  const complete = async (member: Member) => (await member.nodes()).filter(linked).length === members.length;
  await until('nodes with links to each other', async () =>
    (await Promise.all(members.map(complete))).every(Boolean),
  );
}

/** Starts three linked nodes in `dir`. The first two keep a journal. */
export async function startCluster(dir: string, runs: Run[]): Promise<Member[]> {
  const seedPort = await freePort();
  const seed = `127.0.0.1:${seedPort}`;
  const a = new Member(
    dir,
    runs,
    'node-a',
    '--shards=2',
    '--min-shards=2',
    '--history=signed.past',
    '--mesh-port',
    String(seedPort),
    '--data-dir',
    'a',
  );
  const b = new Member(
    dir,
    runs,
    'node-b',
    '--shards',
    '1',
    '--mesh-port',
    String(await freePort()),
    '--data-dir',
    'b',
    '--join',
    seed,
  );
  await b.start();
  // Its seed is down, which is no reason not to start.
  await until('an address that nobody answers at', async () =>
    (await b.nodes()).some(({ state, addresses }) => state === 'joining' && addresses[0] === seed),
  );
  const c = new Member(dir, runs, 'node-c', '--shards', '1', '--mesh-port', '0', '--join', b.address);
  await Promise.all([a.start(), c.start()]);
  assert.equal(a.address, seed);
  await untilComplete([a, b, c]);
  return [a, b, c];
}

/** Publishes `count` numbers as fast as the broker accepts them. */
export async function publishNumbers(agent: Agent, topic: string, count: number): Promise<void> {
  for (let i = 0; i < count; i++) if (!agent.publish(topic, i)) await agent.drained();
}
