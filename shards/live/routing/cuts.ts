/** Every engine's part in cuts, see cut.ts. */
import { type ControlMessage, encodeControlMessage, type Move } from '../control/messages.js';
import type { AgentRecord, Directory } from '../directory.js';
import { type Cut, recordOn } from './cut.js';
import type { Exchange } from './exchange.js';
import { FROM_HERE, pathOf } from './run.js';

/** An engine's view of the agents of its node. */
export interface AgentsOfNode {
  readonly directory: Directory;
  heard(record: AgentRecord): void;
}

type Parts = Pick<Exchange, 'peers' | 'settings' | 'whereabouts' | 'tick'>;
type Mark = ControlMessage & { t: 'mark' };

export class Cuts {
  /** The cuts that concern sessions of this shard, by id. */
  readonly open = new Map<string, Cut>();
  readonly #exchange: Parts;
  readonly #agents: AgentsOfNode;
  /** The old shard marks both paths. By cut id: its slot, from its first mark until its second. */
  readonly #firstMarks = new Map<string, number>();

  constructor(exchange: Parts, agents: AgentsOfNode) {
    this.#exchange = exchange;
    this.#agents = agents;
  }

  /** The old shard cuts first. Its marks go to all engines, and name the sessions that move. */
  begin(id: string, moves: readonly Move[]): void {
    const { peers, settings } = this.#exchange;
    this.#cut(id, settings.slot, moves);
    const bytes = encodeControlMessage({ t: 'mark', id, moves });
    for (const peer of peers) peer?.tellBothPaths(bytes);
    this.#exchange.tick();
  }

  /**
   * Any other engine cuts when it has both marks of the old shard. By then it has routed the messages that
   * the sessions published there, so their messages from the new shard cannot overtake those.
   */
  heard(slot: number, isUrgent: boolean, { id, moves }: Mark): void {
    this.open.get(id)?.pass(pathOf(slot, isUrgent));
    if (moves === undefined) return;
    if (!this.#firstMarks.delete(id)) {
      this.#firstMarks.set(id, slot);
      return;
    }
    this.#cut(id, slot, moves);
    const bytes = encodeControlMessage({ t: 'mark', id });
    for (const concerned of new Set([slot, ...moves.map(({ to }) => to)]))
      this.#exchange.peers[concerned]?.tellBothPaths(bytes);
  }

  lost(slot: number): void {
    for (const [id, from] of this.#firstMarks) if (from === slot) this.#firstMarks.delete(id);
    for (const cut of this.open.values()) cut.lost(slot);
  }

  #cut(id: string, from: number, moves: readonly Move[]): void {
    const { whereabouts, settings } = this.#exchange;
    for (const { agentId, sender, to } of moves) {
      const record = this.#agents.directory.get(agentId);
      const isSameSession = record?.node === settings.node && record.sender === sender;
      // The session's end may have overtaken the second mark.
      if (isSameSession && record.state === 'offline') continue;
      whereabouts.move(sender, to);
      if (isSameSession && record.shard === from) this.#agents.heard(recordOn(to, record));
    }
    this.open.get(id)?.pass(FROM_HERE);
  }
}
