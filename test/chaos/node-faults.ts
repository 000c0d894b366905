/** Faults of nodes and links. Each lasts until the cluster has noticed it, and new work has been done in spite of it. */
import { rmSync } from 'node:fs';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';
import { RecordedClients } from './recorded-clients.js';

/** Milliseconds of silence after which a node is called dead. */
const DEAD_AFTER = 8000;

export class NodeFaults {
  readonly cluster: ProxiedCluster;
  readonly clients: RecordedClients;
  /** The number of mailboxes in the cluster. Raise it for those of other clients. */
  mailboxes: number;

  constructor(names: readonly string[]) {
    this.cluster = new ProxiedCluster(names);
    this.clients = new RecordedClients(this.cluster);
    this.mailboxes = this.clients.mailboxes.length;
  }

  async start(): Promise<void> {
    await this.cluster.start(['--shards=2', '--min-shards=2', '--resume-window=2s', '--announce=auto']);
    await this.clients.start();
    await this.untilRecovered();
  }

  /** Prints the nodes' logs if `test` has failed. */
  async stop(test?: Mocha.Test): Promise<void> {
    if (test?.isFailed()) console.log(this.cluster.logs);
    await this.clients.close();
    await this.cluster.stop();
  }

  async untilRecovered(): Promise<void> {
    await this.clients.untilWorkGoesOn([this.cluster.names]);
    await this.cluster.untilWhole(this.mailboxes);
  }

  /** The nodes keep their links to each other. Their other links fall silent. */
  async cutOff(...names: string[]): Promise<void> {
    const { lines } = this.cluster;
    const rest = this.#without(names);
    for (const name of names) for (const other of rest) lines.silence(name, other);
    const noticed = async (): Promise<string[][]> => {
      await this.#untilLost(names);
      await this.#untilLost(rest);
      return names.length > 1 ? [rest, names] : [rest];
    };
    await this.#endure(`${names.join(' and ')} cut off`, noticed, () => {
      for (const name of names) for (const other of rest) lines.heal(name, other);
    });
  }

  async breakLink(one: string, other: string): Promise<void> {
    const { cluster } = this;
    cluster.lines.cut(one, other);
    const began = performance.now();
    const noticed = async (): Promise<string[][]> => {
      let unready: string[] = [];
      const hasGivenWay = async (): Promise<boolean> => {
        const views = await Promise.all([one, other].map((name) => cluster.member(name).nodes()));
        unready = [one, other].filter((_, i) => views[i][0]?.trouble !== undefined);
        return unready.length === 1 && performance.now() - began > DEAD_AFTER;
      };
      await until('one end of the link to stop being ready', hasGivenWay, PATIENT);
      return [this.#without(unready)];
    };
    await this.#endure(`no link from ${one} to ${other}`, noticed, () => cluster.lines.heal(one, other));
  }

  async pause(name: string): Promise<void> {
    const { pid } = this.cluster.member(name);
    const pids = [pid, ...descendantsOf(pid)];
    signalAll(pids, 'SIGSTOP');
    await this.#endure(
      `${name} paused`,
      () => this.#untilLost([name]),
      () => signalAll(pids, 'SIGCONT'),
    );
  }

  async kill(name: string, disk: 'kept' | 'emptied'): Promise<void> {
    const member = this.cluster.member(name);
    await member.kill();
    const restart = async (): Promise<void> => {
      if (disk === 'emptied') rmSync(this.cluster.dataDirOf(name), { recursive: true });
      await member.start();
    };
    await this.#endure(`${name} killed, its disk ${disk}`, () => this.#untilLost([name]), restart);
  }

  /** `noticed` resolves with the sides on which work must go on. The printed times are those of the history. */
  async #endure(fault: string, noticed: () => Promise<string[][]>, mend: () => unknown): Promise<void> {
    const stages: string[] = [];
    const reach = (stage: string) => stages.push(`${stage} at ${(performance.now() / 1000).toFixed(1)} s`);
    reach(fault);
    try {
      try {
        const sides = await noticed();
        reach('noticed');
        await this.clients.untilWorkGoesOn(sides);
        reach('new work done');
      } finally {
        await mend();
      }
      await this.cluster.untilWhole(this.mailboxes);
      reach('whole');
    } finally {
      console.log(`      ${stages.join(', ')}`);
    }
  }

  /** Waits until all other nodes call these dead, and resolves with the others as one side. */
  async #untilLost(names: readonly string[]): Promise<string[][]> {
    const rest = this.#without(names);
    for (const other of rest) {
      for (const name of names) {
        const isDead = async () => (await this.cluster.member(other).stateOf(name)) === 'dead';
        await until(`${other} to call ${name} dead`, isDead, PATIENT);
      }
    }
    return [rest];
  }

  #without(names: readonly string[]): string[] {
    return this.cluster.names.filter((name) => !names.includes(name));
  }
}
