/** Three servers of a bus on this machine, and the faults that hit them. It needs Linux, and root only for a full disk. Tests use it too. */
import { type ChildProcess, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { childrenOf, cpuOf } from '../accounting.js';
import type { Place } from '../buses/bus.js';
import { freePort, serverEnvironment } from '../buses/program.js';
import { now, sleep } from '../clock.js';
import { signal } from '../role.js';
import { fillDisk, mountDisk, shortenJournals, unmountDisk } from './disks.js';
import { Wires } from './wires.js';

/** These know the data directory of flowbus. */
export const DISK_FAULTS = ['full-disk', 'damaged-file'] as const;
export const FAULTS = ['kill', 'power-cut', 'isolation', 'rolling-restart', ...DISK_FAULTS] as const;
export type Fault = (typeof FAULTS)[number];

const NAMES = ['a', 'b', 'c'];
/** The system picks higher ports, so no connection takes that of a server which restarts. */
const PORTS = [11_000, 32_000] as const;
/** How long a cluster may take to become whole, and how often to check (ms). */
const WHOLE_LIMIT = 90_000;
const POLL_INTERVAL = 200;
/** This many characters of each server's log are kept. */
const LOG_TAIL = 2000;

export interface Servers {
  command(place: Place): string[];
  /** The name of the home or leader. It is undefined, or the call rejects, while a server or a copy is missing. */
  leader(ports: readonly number[]): Promise<string | undefined>;
}

export class Cluster {
  readonly ports: number[] = [];
  readonly #servers: Servers;
  readonly #fault: Fault;
  readonly #isDetached: boolean;
  readonly #folder = mkdtempSync(join(tmpdir(), 'flowbus-failover-'));
  readonly #wires = new Wires();
  readonly #places: Place[] = [];
  readonly #running = new Map<number, ChildProcess>();
  readonly #logs = NAMES.map(() => '');
  #isStopped = false;
  /** The CPU time (ms) of the children of killed servers. The system adds it to no process of ours. */
  #orphansCpu = 0;

  /**
   * Call `stop` in any case. `isDetached` gives each server a session, and so its own portion of the processor, like a
   * service. Ctrl-C does not reach the servers then.
   */
  constructor(servers: Servers, fault: Fault, isDetached = false) {
    this.#isDetached = isDetached;
    this.#servers = servers;
    this.#fault = fault;
  }

  get logs(): string {
    return this.#logs.join('\n');
  }

  /** The first process of a server. Undefined while the server is down. */
  pidOf(node: number): number | undefined {
    return this.#running.get(node)?.pid;
  }

  /** The CPU time of all servers so far (ms), including those that have ended. This process must have no other children. */
  cpu(): number {
    const { user, system } = process.cpuUsage();
    return cpuOf([process.pid])! - (user + system) / 1000 + this.#orphansCpu;
  }

  dataDirOf(node: number): string {
    return join(this.#folder, NAMES[node]);
  }

  /** Starts the processes. They listen somewhat later. */
  async start(): Promise<void> {
    const free = new Set<number>();
    while (free.size < 2 * NAMES.length) {
      const port = await freePort(randomInt(...PORTS)).catch(() => null);
      if (port !== null) free.add(port);
    }
    const inner = [...free];
    this.ports.push(...inner.splice(NAMES.length));
    const wires = this.#fault === 'isolation' ? this.#wires : null;
    for (const [node, name] of NAMES.entries()) {
      const join: string[] = [];
      for (const [other, port] of inner.entries())
        if (other !== node) join.push((await wires?.between(node, other, port)) ?? `127.0.0.1:${port}`);
      const listen = `127.0.0.1:${inner[node]}`;
      const announce = (await wires?.deadEnd()) ?? listen;
      this.#places.push({ name, port: this.ports[node], listen, announce, join });
    }
    for (const dir of this.#disks) mountDisk(dir);
    for (const node of NAMES.keys()) this.#spawn(node);
  }

  /** The data directories that are small disks of their own. */
  get #disks(): string[] {
    return this.#fault === 'full-disk' ? NAMES.map((_, node) => this.dataDirOf(node)) : [];
  }

  /** Repeats `attempt` until it gives a value. */
  async until<T>(attempt: () => Promise<T | undefined>): Promise<T> {
    let failure = '';
    for (const end = now() + WHOLE_LIMIT; now() < end && this.#running.size === NAMES.length;) {
      try {
        const value = await attempt();
        if (value !== undefined) return value;
      } catch (error) {
        failure = String(error);
      }
      await sleep(POLL_INTERVAL);
    }
    throw new Error(`The cluster did not become whole. ${failure}\n${this.logs}`);
  }

  /** Waits until the cluster is whole, and resolves with the number of the home or leader. */
  async leader(): Promise<number> {
    return NAMES.indexOf(await this.until(() => this.#servers.leader(this.ports)));
  }

  /** A rolling restart begins with `node`, and resolves at its end, as a damaged file does. The other faults last until `stop`. */
  async hit(node: number): Promise<void> {
    if (this.#fault === 'kill') await this.#end(node, 'SIGKILL');
    // A machine without power closes no connection.
    else if (this.#fault === 'power-cut') signalTree(this.#running.get(node)!.pid!, 'SIGSTOP');
    else if (this.#fault === 'isolation') this.#wires.isolate(node);
    else if (this.#fault === 'full-disk') await fillDisk(this.dataDirOf(node));
    else if (this.#fault === 'damaged-file') {
      await this.#end(node, 'SIGKILL');
      shortenJournals(this.dataDirOf(node));
      this.#spawn(node);
      await this.leader();
    } else
      for (const step of NAMES.keys()) {
        const next = (node + step) % NAMES.length;
        await this.#end(next, 'SIGTERM');
        this.#spawn(next);
        await this.leader();
      }
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    // This comes before the first wait, because a process that exits gets no further.
    for (const dir of this.#disks) unmountDisk(dir);
    await Promise.all([...this.#running.keys()].map((node) => this.#end(node, 'SIGKILL')));
    this.#wires.close();
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }

  #spawn(node: number): void {
    if (this.#isStopped) return;
    const [program, ...args] = this.#servers.command(this.#places[node]);
    const env = { ...serverEnvironment(), TMPDIR: this.#folder };
    const child = spawn(program, args, {
      cwd: this.#folder,
      env,
      detached: this.#isDetached,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    child.stderr.on('data', (text) => (this.#logs[node] = (this.#logs[node] + text).slice(-LOG_TAIL)));
    child.once('close', () => this.#running.delete(node));
    this.#running.set(node, child);
  }

  async #end(node: number, how: 'SIGKILL' | 'SIGTERM'): Promise<void> {
    const child = this.#running.get(node)!;
    if (how === 'SIGKILL') {
      this.#orphansCpu += cpuOf(childrenOf(child.pid!) ?? []) ?? 0;
      signalTree(child.pid!, how);
    } else child.kill(how);
    await once(child, 'close');
  }
}

function signalTree(pid: number, name: NodeJS.Signals): void {
  // The parent stops first, so that it replaces no child.
  signal(pid, 'SIGSTOP');
  for (const child of childrenOf(pid) ?? []) signalTree(child, name);
  signal(pid, name);
}
