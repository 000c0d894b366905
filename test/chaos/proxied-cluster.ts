/** Real nodes with `replicas: 2`, whose links run through `PairLines`. */
import { join } from 'node:path';
import { mailboxName } from '../../lib/mailbox.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PairLines } from './pair-lines.js';

export const PATIENT = { limit: 90_000 };

export class ProxiedCluster {
  readonly names: readonly string[];
  readonly members: Member[] = [];
  readonly lines = new PairLines();
  readonly #runs: Run[] = [];
  #dir = '';

  constructor(names: readonly string[]) {
    this.names = names;
  }

  /** `prepare` gets the path of each data directory before its node starts. */
  async start(flags: readonly string[], prepare?: (dataDir: string) => void): Promise<void> {
    this.#dir = tempDir('partition');
    const ports = new Map<string, number>();
    for (const name of this.names) {
      const port = await freePort();
      const mesh = [`--mesh-port=${port}`, ...(await this.lines.flagsOf(name, ports))];
      const all = ['--replicas=2', `--data-dir=${name}`, ...mesh, ...flags];
      const member = new Member(this.#dir, this.#runs, name, ...all);
      this.members.push(member);
      prepare?.(this.dataDirOf(name));
      await member.start();
      ports.set(name, port);
    }
    await this.untilWhole(0);
  }

  async stop(): Promise<void> {
    await endAll(this.#runs);
    this.lines.close();
  }

  member(name: string): Member {
    return this.members[this.names.indexOf(name)];
  }

  /** The nodes' names, those with the most homes first. A node that is back from a fault often has none. */
  async byHomes(): Promise<string[]> {
    const nodes = await this.members[0].nodes();
    return nodes.sort((a, b) => b.mailboxes! - a.mailboxes! || b.copies! - a.copies!).map(({ node }) => node);
  }

  dataDirOf(name: string): string {
    return join(this.#dir, name);
  }

  /** The last lines of each node's log, without those about a busy machine. */
  get logs(): string {
    const linesOf = ({ run }: Member) => run!.err.split('\n').filter((line) => !line.includes('a turn took'));
    return this.members.flatMap((member) => linesOf(member).slice(-12)).join('\n');
  }

  /** Two capabilities for each home: one with its copy on the next node, and one on the previous. */
  capabilities(): string[] {
    const { names } = this;
    const byPair = new Map<string, string>();
    for (let n = 0; byPair.size < 2 * names.length; n++) {
      const mailbox = `capability:skill-${n}`;
      const home = heaviest(mailbox, names);
      const others = names.filter((name) => name !== home);
      const copy = heaviest(mailboxName('copy', home, mailbox), others);
      const distance = Math.abs(names.indexOf(home) - names.indexOf(copy));
      if (distance === 1 || distance === names.length - 1) byPair.set(home + copy, `skill-${n}`);
    }
    return [...byPair.values()];
  }

  /** Waits until all nodes are linked and ready, and each of the mailboxes has one home and one whole copy. */
  async untilWhole(mailboxes: number): Promise<void> {
    const isSound = ({ state, roundTrip, uncopied, trouble }: ClusterNode, i: number): boolean =>
      state === 'alive' && (i === 0 || roundTrip !== null) && uncopied === 0 && trouble === undefined;
    const isWhole = (view: ClusterNode[]): boolean => {
      const nodes = view.filter(isSound);
      const sum = (key: 'mailboxes' | 'copies') => nodes.reduce((n, node) => n + (node[key] ?? 0), 0);
      return (
        nodes.length === this.names.length && sum('mailboxes') === mailboxes && sum('copies') === mailboxes
      );
    };
    const shown = ['node', 'state', 'roundTrip', 'mailboxes', 'copies', 'uncopied', 'trouble'];
    let lacking: ClusterNode[] | undefined;
    await until(
      () => `linked nodes with ${mailboxes} mailboxes and their copies: ${JSON.stringify(lacking, shown)}`,
      async () => {
        const views = await Promise.all(this.members.map((member) => member.nodes().catch(() => [])));
        lacking = views.find((view) => !isWhole(view));
        return lacking === undefined;
      },
      PATIENT,
    );
  }
}
