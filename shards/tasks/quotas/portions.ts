/** Bounds on what a home remembers. Each agent has a portion, so that one cannot use up the room of all. */
import { FlowbusError } from '../../../lib/errors.js';

export class Portions {
  readonly #what: string;
  readonly #maxPerAgent: number;
  readonly #maxTotal: number;
  readonly #counts = new Map<string, number>();
  #total = 0;

  constructor(what: string, maxPerAgent: number, maxTotal: number) {
    this.#what = what;
    this.#maxPerAgent = maxPerAgent;
    this.#maxTotal = maxTotal;
  }

  /** Throws LIMIT_REACHED. */
  add(agentId: string): void {
    const count = this.#counts.get(agentId) ?? 0;
    if (count >= this.#maxPerAgent || this.#total >= this.#maxTotal)
      throw new FlowbusError(
        'LIMIT_REACHED',
        `A node keeps ${this.#maxTotal} ${this.#what}, and ${this.#maxPerAgent} for one agent. Repeat this call later.`,
      );
    this.#counts.set(agentId, count + 1);
    this.#total++;
  }

  remove(agentId: string): void {
    const count = this.#counts.get(agentId)! - 1;
    if (count === 0) this.#counts.delete(agentId);
    else this.#counts.set(agentId, count);
    this.#total--;
  }
}

const MAX_SETTLED_PER_AGENT = 8192;
const MAX_SETTLED = 131_072;

/** Remembers settled tickets, so that a late call cannot revive one. At a bound, the agent's oldest makes room. */
export class SettledTickets {
  /** Each ticket with the time when it may be forgotten, oldest first. */
  readonly #byAgent = new Map<string, Map<string, number>>();
  #total = 0;

  has(agentId: string, ticket: string): boolean {
    return this.#byAgent.get(agentId)?.has(ticket) === true;
  }

  add(agentId: string, ticket: string, until: number): void {
    const tickets = this.#byAgent.get(agentId) ?? new Map<string, number>();
    this.#byAgent.set(agentId, tickets.set(ticket, until));
    this.#total++;
    if (tickets.size <= MAX_SETTLED_PER_AGENT && this.#total <= MAX_SETTLED) return;
    tickets.delete(tickets.keys().next().value!);
    this.#total--;
  }

  expire(now: number): void {
    for (const [agentId, tickets] of this.#byAgent) {
      for (const [ticket, until] of tickets) {
        if (until > now) break;
        tickets.delete(ticket);
        this.#total--;
      }
      if (tickets.size === 0) this.#byAgent.delete(agentId);
    }
  }
}
