/**
 * The table of slow agents in an engine's telemetry block lists each slow agent and the publishers that it
 * holds back. The engine writes it once a second. Every shard reads all tables, so a stuck shard hides no
 * agent.
 */
import { JsonCell } from './json-cell.js';

/** Bytes of one table. */
export const SLOW_BYTES = 8192;

/** At most this many agents of a node are reported. */
const MAX_AGENTS = 8;

/** A publisher that has to wait for a slow agent. */
export interface HeldPublisher {
  readonly agentId: string;
  /** Some of the held topics. `**` stands for everything that the agent publishes. */
  readonly topics: readonly string[];
  /** How many other topics are held. */
  readonly moreTopics: number;
}

export interface SlowAgent {
  /** `http` for an event stream, `node <name>` for the link with another node. */
  readonly agentId: string;
  /** The node that the agent is connected to. */
  readonly node: string;
  /** A stuck agent holds back no publisher, and loses messages. */
  readonly state: 'slow' | 'stuck';
  /** Bytes queued for the agent. */
  readonly waiting: number;
  /** Some of the publishers that the agent holds back. */
  readonly holds: readonly HeldPublisher[];
  /** The number of held publishers that `holds` leaves out. */
  readonly moreHeld: number;
}

/** The worst slow agents of each node, and the nodes that did not answer. */
export interface SlowPage {
  readonly slow: readonly SlowAgent[];
  readonly missing: readonly string[];
}

/** Returns the worst agents. Slow ones rank before stuck ones, and longer queues before shorter ones. */
export function worstOf(agents: readonly SlowAgent[]): SlowAgent[] {
  const rank = ({ state }: SlowAgent): number => (state === 'slow' ? 0 : 1);
  return agents.toSorted((a, b) => rank(a) - rank(b) || b.waiting - a.waiting).slice(0, MAX_AGENTS);
}

/** The table of one engine. Only that engine writes it. */
export class SlowTable {
  readonly #cell: JsonCell<SlowAgent[]>;

  /** @param offset of SLOW_BYTES bytes in `buffer`, a multiple of 8 */
  constructor(buffer: ArrayBufferLike, offset: number) {
    this.#cell = new JsonCell(buffer, offset, SLOW_BYTES);
  }

  /** Replaces the table with as many of the worst agents as fit. */
  write(agents: readonly SlowAgent[]): void {
    const worst = worstOf(agents);
    while (!this.#cell.write(worst)) worst.pop();
  }

  read(): SlowAgent[] {
    return this.#cell.read() ?? [];
  }
}
