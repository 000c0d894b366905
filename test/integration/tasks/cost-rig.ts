/**
 * One node or a cluster, a worker and an asker, all with the counter. Frames are counted between agents and nodes, and
 * records in the journals of all nodes. The first node is the home of all mailboxes.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import type { ClusterNode } from '../../../lib/mesh.js';
import { heaviest } from '../../../shards/live/control/rendezvous.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { Database } from '../../../shards/stored/archive/database.js';
import { currentArchive } from '../../../shards/stored/archive/files.js';
import { mailboxNamed } from '../../../shards/stored/archive/lookups.js';
import { HomeSlots } from '../../../shards/stored/mailboxes/home-slots.js';
import { freePort } from '../../support/ports.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { fetchPage, nameOn, startBroker } from '../broker/node.js';
import type { Party, Reading } from './cost-counter.js';
import { Journals, type Written } from './cost-journals.js';
import { Parties } from './cost-parties.js';
import { Relay, type Traffic } from './cost-relay.js';

/** With three nodes, each mailbox has a copy, and the worker and the asker have a node each beside the home. */
export interface Layout {
  nodes: 1 | 3;
  shards: number;
}

/** The shards are summed up with their mesh engines, and so are their threads. */
export type Counts = Record<keyof Traffic | keyof Written | `${Party}.${keyof Reading}`, number>;

/** The primary would otherwise send its periodic questions to all shards of the cluster (ms). */
const TIMING = { roundInterval: 3_600_000 };
const REPLICAS = 2;
const AGENTS = ['worker', 'asker'] as const;
type AgentParty = (typeof AGENTS)[number];

const programOf = (name: string): string => fileURLToPath(new URL(`./${name}.js`, import.meta.url));

export class Rig {
  readonly parties = new Parties();
  readonly #shards: number;
  readonly #names: string[];
  readonly #dataDirs: string[];
  readonly #journals: Journals;
  readonly #traffic: Traffic = { frames: 0, frameBytes: 0 };
  readonly #relays = new Map<Party, { relay: Relay; url: string }>();
  readonly #agents: ChildProcess[] = [];
  readonly #nodes: RunningNode[] = [];
  /** By path. */
  readonly #archives = new Map<string, Database>();
  #capabilities = 0;

  constructor({ nodes, shards }: Layout) {
    this.#shards = shards;
    this.#names = ['home', 'of-worker', 'of-asker'].slice(0, nodes);
    this.#dataDirs = this.#names.map(() => tempDir('cost'));
    this.#journals = new Journals(this.#dataDirs);
  }

  get #isCluster(): boolean {
    return this.#names.length > 1;
  }

  /** The agents connect to shard 0. */
  async start(): Promise<void> {
    await this.parties.listen();
    for (const party of AGENTS)
      this.#agents.push(
        spawn(process.execPath, [programOf('cost-agent-program'), party], { stdio: 'inherit' }),
      );
    await this.#startNode(0);
    if (this.#isCluster) await Promise.all([this.#startNode(1), this.#startNode(2)]);
    await this.parties.untilThere('shard', this.#nodes.length * this.#shards);
    if (this.#isCluster) {
      await this.#untilAllSee(
        'links between all nodes',
        ({ state, journal }) => state === 'alive' && journal === true,
      );
    }
    for (const [i, party] of AGENTS.entries()) {
      const relay = new Relay(this.#nodes[this.#isCluster ? i + 1 : 0].url, this.#traffic);
      this.#relays.set(party, { relay, url: await relay.listening() });
      await this.parties.untilThere(party, 1);
      await this.connect(party, 0);
    }
  }

  async stop(): Promise<void> {
    const running = this.#agents.filter((agent) => agent.kill('SIGKILL'));
    await Promise.all(running.map((agent) => once(agent, 'exit')));
    this.parties.close();
    await Promise.all(this.#nodes.map((node) => node.stop()));
    for (const { relay } of this.#relays.values()) relay.close();
  }

  /** Gives the party a further agent, on this shard. */
  connect(party: AgentParty, slot: number): Promise<void> {
    return this.parties.tell(
      party,
      'connect',
      this.#relays.get(party)!.url,
      nameOn(slot, party, this.#shards),
    );
  }

  /** A capability whose mailbox will be on this shard of the first node. */
  newCapability(slot: number): string {
    const slots = new HomeSlots(this.#shards);
    for (;;) {
      const capability = `load-${100 + this.#capabilities++}`;
      const mailbox = `capability:${capability}`;
      if (slots.ofName(mailbox) === slot && heaviest(mailbox, this.#names) === this.#names[0])
        return capability;
    }
  }

  /** Ends all periodic work. Copies need it to come about, so a cluster must have all its mailboxes by now. */
  async holdTime(): Promise<void> {
    if (this.#isCluster)
      await this.#untilAllSee(
        'a copy of each mailbox',
        ({ node, mailboxes, uncopied }) => uncopied === 0 && (node !== this.#names[0] || mailboxes! > 0),
      );
    for (const party of ['shard', ...AGENTS] as const) await this.parties.tell(party, 'holdTime');
  }

  /** The worker hears nothing until `work` is done. */
  holdWorkerDuring(work: () => Promise<void>): Promise<void> {
    return this.#relays.get('worker')!.relay.holdDuring(work);
  }

  /** Whether the archive of the home has `count` tasks of this capability, and that of its copy too. */
  hasArchived(capability: string, count: number): boolean {
    const isComplete = (dataDir: string): boolean => {
      const path = currentArchive(dataDir);
      if (path === null) return false;
      const archive = this.#archives.get(path) ?? new Database(path);
      this.#archives.set(path, archive);
      return archive.hasSchema && mailboxNamed(archive, `capability:${capability}`)?.tasks === count;
    };
    return this.#dataDirs.filter(isComplete).length === (this.#isCluster ? REPLICAS : 1);
  }

  /** The sums of all that `work` causes. */
  async count(work: () => Promise<void>): Promise<Partial<Counts>> {
    await this.#read();
    await work();
    return this.#read();
  }

  async #read(): Promise<Partial<Counts>> {
    await this.parties.tell('shard', 'untilIdle');
    const sums = { ...(await this.parties.read()), ...this.#traffic, ...this.#journals.read() };
    Object.assign(this.#traffic, { frames: 0, frameBytes: 0 });
    return sums;
  }

  /** With port 0, `node:cluster` would give all mesh engines of this process the same socket. */
  async #startNode(i: number): Promise<void> {
    const config = { node: this.#names[i], shards: this.#shards, dataDir: this.#dataDirs[i] };
    const options = { exec: programOf('cost-shard-program'), timing: TIMING };
    this.#nodes[i] = await (this.#isCluster
      ? startBroker(
          {
            ...config,
            replicas: REPLICAS,
            meshSecret: 'the secret of the counted cluster',
            meshPort: await freePort(),
            join: this.#nodes[0]?.meshAddresses ?? [],
          },
          { ...options, mesh: options.exec },
        )
      : startBroker(config, options));
  }

  /** Waits until each node finds that `holds` is true of all nodes. */
  #untilAllSee(what: string, holds: (node: ClusterNode) => boolean): Promise<void> {
    const sees = async (node: RunningNode): Promise<boolean> => {
      const { nodes = [] }: { nodes?: ClusterNode[] } = JSON.parse(
        (await fetchPage(node, '/v1/cluster')).body,
      );
      return nodes.filter(holds).length === this.#nodes.length;
    };
    return until(what, async () => (await Promise.all(this.#nodes.map(sees))).every(Boolean));
  }
}
