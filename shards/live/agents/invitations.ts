/**
 * Invites a busy asker or worker to the node of its mailbox, where its calls need not cross the mesh. `Affinity` finds
 * such agents, and `NodeAddresses` names the nodes that would take them. The agent has the last word, because only it
 * knows whether it reaches that node, and what it would lose. See "Invitations" in docs/implementers/protocol.md.
 */
import type { BrokerConfig } from '../../../lib/config/keys.js';
import { backoff } from '../../../lib/repeating.js';
import { ARRIVAL_TIME } from '../../../lib/wire/addresses.js';
import type { Strides } from '../../base/queues/chores.js';
import type { AgentRecord, Directory } from '../directory.js';
import type { Session } from '../routing/session.js';
import { listOnline } from './moves.js';

/** A shard invites at most this many agents in a round, so that the directory shows each arrival before many follow. */
const PER_ROUND = 4;
/**
 * A node takes agents until it has `factor` times the mean of the nodes, and `extra` more. The mesh bundles the calls of
 * many agents, while each connection costs the mailbox's shard reads and writes of its own.
 */
const CROWD = { factor: 1.25, extra: 32 };
/** Invited agents leave this fraction of `maxConnections` free, for those that have no other node. */
const KEPT_FREE = 0.5;
/** The pause before an agent that has stayed is considered again (ms). */
const PAUSE = { first: 5000, longest: 3_600_000, factor: 4 };

type Settings = Pick<BrokerConfig, 'node' | 'maxConnections' | 'resumeWindow'>;

export interface Facts extends Omit<Settings, 'node'> {
  /** The connected agents of the mailbox's node, and the mean of all nodes. */
  readonly agentsThere: number;
  readonly meanAgents: number;
}

/** The other node is taken to have the settings of this one. If it is full even so, it refuses the agent's socket. */
export function verdictOn(facts: Facts): 'invite' | 'loses-jobs' | 'full' | 'crowded' {
  if (facts.resumeWindow <= ARRIVAL_TIME) return 'loses-jobs';
  if (facts.agentsThere >= facts.maxConnections * (1 - KEPT_FREE)) return 'full';
  return facts.agentsThere >= facts.meanAgents * CROWD.factor + CROWD.extra ? 'crowded' : 'invite';
}

export class Invitations {
  /** The URL of each node to which agents may be invited, by its name. */
  neighbours: ReadonlyMap<string, string> = new Map();
  readonly #settings: Settings;
  readonly #directory: Directory;
  readonly #considered = new WeakMap<Session, { readonly times: number; readonly nextAt: number }>();

  constructor(settings: Settings, directory: Directory) {
    this.#settings = settings;
    this.#directory = directory;
  }

  /** Call this after each round. `far` has the node that each session would be better off on. */
  *send(far: ReadonlyMap<Session, string>, now: number): Strides {
    const due = [...far].filter(([session, node]) => this.neighbours.has(node) && this.#isDue(session, now));
    if (due.length === 0) return;
    const names = [this.#settings.node, ...this.neighbours.keys()];
    const online = new Map(names.map((name): [string, AgentRecord[]] => [name, []]));
    yield* listOnline(this.#directory, online);
    const meanAgents = online.values().reduce((sum, { length }) => sum + length, 0) / online.size;
    let invited = 0;
    for (const [session, node] of due) {
      const times = this.#considered.get(session)?.times ?? 0;
      const nextAt = now + backoff(times, PAUSE.first, PAUSE.longest, PAUSE.factor);
      this.#considered.set(session, { times: times + 1, nextAt });
      const url = this.neighbours.get(node);
      const agentsThere = online.get(node)!.length + invited;
      if (url === undefined || verdictOn({ ...this.#settings, agentsThere, meanAgents }) !== 'invite')
        continue;
      session.sink?.invite?.(url);
      if (++invited === PER_ROUND) return;
    }
  }

  #isDue(session: Session, now: number): boolean {
    const mayGo = session.takesInvitations && session.patterns.size === 0 && session.cut === null;
    return mayGo && now >= (this.#considered.get(session)?.nextAt ?? now);
  }
}
