/** The quotas whose home is this node. They live in memory only: the calls of agents rebuild them at a new home. */

import { FlowbusError } from '../../../lib/errors.js';
import type { QuotaPage, QuotaSummary } from '../../../lib/telemetry/quotas.js';
import { QUOTA_PERIOD, type QuotaAnswer, type QuotaCall, TICKET_RENEWAL } from '../../../lib/wire/quota.js';
import type { Waiting } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Holder } from '../../live/control/queries/quotas.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import { heaviest } from '../../live/control/rendezvous.js';
import type { AgentRecord } from '../../live/directory.js';
import { Portions, SettledTickets } from './portions.js';
import { type Liveness, TicketQueue } from './ticket-queue.js';

/** A page must fit into one answer between shards. */
const PAGE_BYTES = 96 * 1024;
/** The time that a renewal may take to arrive (ms). */
const RENEWAL_MARGIN = 1000;
/** A longer wait (ms) needs no timer yet, because `check` runs before it ends. */
const LONGEST_TIMER = 1000;

export interface QuotaParts {
  readonly node: string;
  readonly resumeWindow: number;
  readonly directory: { get(agentId: string): Pick<AgentRecord, 'state' | 'session'> | null };
  /** Monotonic milliseconds. */
  now(): number;
}

interface Entry {
  readonly queue: TicketQueue;
  /** The quota counts towards the portion of this agent. */
  readonly creator: string;
  timer?: NodeJS.Timeout;
}

export class Quotas {
  readonly #parts: QuotaParts;
  readonly #entries = new Map<string, Entry>();
  readonly #quotaPortions = new Portions('quotas', 1024, 8192);
  readonly #ticketPortions = new Portions('tickets of quotas', 16_384, 131_072);
  readonly #settled = new SettledTickets();
  #nodes: readonly string[];
  /** The nodes before one was lost. They reveal a takeover when an agent's first take has no epoch to compare. */
  #former: { nodes: readonly string[]; until: number } | null = null;
  /** Whether another node has ever been a possible home. If not, none can have granted in this node's place. */
  #hadOthers = false;

  constructor(parts: QuotaParts) {
    this.#parts = parts;
    this.#nodes = [parts.node];
  }

  /** Null while this node is cut off from the majority, which has the quota. */
  homeOf(name: string): string | null {
    return this.#nodes.length === 0 ? null : heaviest(name, this.#nodes);
  }

  /** Drops the quotas that now live elsewhere. Returns the nodes that are no longer among the possible homes. */
  setHomes(nodes: readonly string[]): string[] {
    const { node } = this.#parts;
    const lost = this.#nodes.filter((one) => one !== node && !nodes.includes(one));
    const until = this.#parts.now() + TICKET_RENEWAL;
    if (this.#nodes.length === 0 && this.#hadOthers) this.#former = { nodes: [], until };
    else if (lost.length > 0) this.#former = { nodes: this.#nodes, until };
    this.#hadOthers ||= nodes.length > 1;
    this.#nodes = nodes;
    for (const [name, entry] of this.#entries) if (this.homeOf(name) !== node) this.#drop(name, entry);
    return lost;
  }

  async answer(query: QueryTo<'quotas'>): Promise<Answer<'quota' | 'quotas'>> {
    if (query.op === 'quotas') return { op: 'quotas', page: this.list() };
    return {
      op: 'quota',
      answer: await new Promise((resolve) => this.call(query.holder, query.call, resolve)),
    };
  }

  /** Throws LIMIT_REACHED, or MAILBOX_UNAVAILABLE unless this node is the home. */
  call(holder: Holder, call: QuotaCall, reply: (answer: QuotaAnswer) => void): void {
    if (this.homeOf(call.quota.name) !== this.#parts.node) throw noHome(call.quota.name);
    const now = this.#parts.now();
    const entry = this.#entries.get(call.quota.name) ?? this.#create(call.quota.name, holder.agentId, now);
    const { epoch } = entry.queue;
    const ticket = `${call.quota.name} ${call.ticket}`;
    if (this.#settled.has(holder.agentId, ticket)) {
      reply({ granted: false, epoch });
      return;
    }
    if (call.action === 'settle') this.#settled.add(holder.agentId, ticket, now + QUOTA_PERIOD);
    entry.queue.call(holder, call, (granted) => reply({ granted, epoch }), now);
    this.#grant(entry);
  }

  /** Called several times a second. */
  check(): void {
    const now = this.#parts.now();
    const grace = Math.max(this.#parts.resumeWindow, TICKET_RENEWAL) + RENEWAL_MARGIN;
    this.#settled.expire(now);
    for (const [name, entry] of this.#entries) {
      entry.queue.expire((holder) => this.#livenessOf(holder), grace, now);
      this.#grant(entry);
      if (entry.queue.isIdle(now)) this.#drop(name, entry);
    }
  }

  list(): QuotaPage {
    const quotas = [...this.summaries()];
    return mergeQuotaPages([{ quotas, total: quotas.length, missing: [] }], []);
  }

  *summaries(): Generator<QuotaSummary> {
    const { node, now } = this.#parts;
    for (const [name, { queue }] of this.#entries) yield { name, node, ...queue.summary(now()) };
  }

  *forEachWaitingTask(visit: (address: string, agentId: string, waiting: Waiting) => void): Strides {
    for (const [name, { queue }] of this.#entries) {
      const waiters = queue.waiters();
      if (waiters.length === 0) continue;
      const { pausedFor } = queue;
      const waiting: Waiting = {
        reason: 'quota',
        name,
        until: pausedFor > 0 ? Date.now() + pausedFor : undefined,
      };
      for (const { task, holder } of waiters) {
        if (task !== null) visit(task, holder.agentId, waiting);
        yield;
      }
    }
  }

  #create(name: string, creator: string, now: number): Entry {
    this.#quotaPortions.add(creator);
    const former = this.#former;
    const isTakenOver =
      former !== null &&
      now < former.until &&
      (former.nodes.length === 0 || heaviest(name, former.nodes) !== this.#parts.node);
    const entry = { queue: new TicketQueue(this.#ticketPortions, isTakenOver, now), creator };
    this.#entries.set(name, entry);
    return entry;
  }

  #grant(entry: Entry): void {
    clearTimeout(entry.timer);
    const wait = entry.queue.grant(this.#parts.now());
    if (wait < LONGEST_TIMER) entry.timer = setTimeout(() => this.#grant(entry), Math.ceil(wait)).unref();
  }

  #drop(name: string, { queue, creator, timer }: Entry): void {
    clearTimeout(timer);
    queue.close();
    this.#entries.delete(name);
    this.#quotaPortions.remove(creator);
  }

  #livenessOf({ agentId, session }: Holder): Liveness {
    const record = this.#parts.directory.get(agentId);
    // A call may arrive before the news of its session.
    if (record === null) return 'doubtful';
    if (record.session !== session || record.state === 'offline') return 'gone';
    return record.state === 'online' ? 'online' : 'doubtful';
  }
}

function noHome(name: string): FlowbusError {
  return new FlowbusError(
    'MAILBOX_UNAVAILABLE',
    `The quota ${name} is moving, or its node reaches no majority of the cluster. Try again in a moment.`,
  );
}

export function mergeQuotaPages(pages: readonly QuotaPage[], missing: readonly string[]): QuotaPage {
  const quotas = pages
    .flatMap((page) => page.quotas)
    .sort((a, b) => b.waiting - a.waiting || (a.name < b.name ? -1 : 1));
  let bytes = 0;
  const end = quotas.findIndex((quota) => {
    bytes += Buffer.byteLength(JSON.stringify(quota));
    return bytes > PAGE_BYTES;
  });
  return {
    quotas: end < 0 ? quotas : quotas.slice(0, end),
    total: pages.reduce((sum, { total }) => sum + total, 0),
    missing,
  };
}
