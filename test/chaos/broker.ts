/** A broker in its own process. Tests kill its shards or all of it, and it restarts on the same port. */
import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import type { BrokerConfig } from '../../lib/config/index.js';
import { isAlive, type Reachable } from '../integration/broker/node.js';
import { freePort } from '../support/ports.js';
import { until } from '../support/until.js';

const PROGRAM = fileURLToPath(new URL('./broker-program.js', import.meta.url));

interface Report {
  port: number;
  pids: (number | undefined)[];
}

export class Broker implements Reachable {
  readonly address: { host: string; port: number };
  readonly url: string;
  readonly #settings: Partial<BrokerConfig>;
  #process: ChildProcess | null;

  private constructor(port: number, settings: Partial<BrokerConfig>) {
    this.address = { host: '127.0.0.1', port };
    this.url = `ws://127.0.0.1:${port}`;
    this.#settings = { ...settings, port };
    this.#process = null;
  }

  /** Starts two shards, unless `settings` says otherwise. The caller must stop the broker. */
  static async start(settings: Partial<BrokerConfig>): Promise<Broker> {
    const broker = new Broker(await freePort(), settings);
    await broker.begin();
    return broker;
  }

  /** Starts it again after `kill`, on the same journals and port. `changes` are new settings. */
  async begin(changes: Partial<BrokerConfig> = {}): Promise<void> {
    Object.assign(this.#settings, changes);
    const child = fork(PROGRAM, [JSON.stringify(this.#settings)]);
    this.#process = child;
    const ended = once(child, 'exit').then(([code]) => assert.fail(`the broker ended with ${code}`));
    // The process may end when nobody is listening.
    ended.catch(() => {});
    await Promise.race([once(child, 'message'), ended]);
  }

  /** The process ids by slot. An entry is undefined while its shard is down. */
  async pids(): Promise<(number | undefined)[]> {
    const child = this.#process as ChildProcess;
    child.send('pids');
    const [report] = (await once(child, 'message')) as [Report];
    return report.pids;
  }

  /** Kills one shard, and resolves when its replacement runs. */
  async killShard(slot: number): Promise<void> {
    const all = await this.pids();
    const pid = all[slot];
    if (pid !== undefined) process.kill(pid, 'SIGKILL');
    await until('another shard', async () => {
      const now = await this.pids();
      return now.length === all.length && now.every((other) => other !== undefined && other !== pid);
    });
  }

  /** Kills the primary, and resolves when all processes of the broker have ended. */
  async kill(): Promise<void> {
    const child = this.#process as ChildProcess;
    const pids = await this.pids();
    const exit = once(child, 'exit');
    child.kill('SIGKILL');
    await exit;
    await until('the shards to be gone', () => pids.every((pid) => pid === undefined || !isAlive(pid)));
  }

  async stop(): Promise<void> {
    const child = this.#process;
    if (child === null || child.exitCode !== null || child.signalCode !== null) return;
    const exit = once(child, 'exit');
    child.disconnect();
    await exit;
  }
}
