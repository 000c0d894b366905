/** Answers the queries behind `GET /v1/activity` for one shard. */

import {
  type ActivityPage,
  type AgentActivity,
  byTrouble,
  type HeldJobs,
} from '../../../lib/telemetry/activity.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Strides } from '../../base/queues/chores.js';
import { activityOf, type Verdict, verdictOn } from '../../live/agents/session-activity.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Session } from '../../live/routing/session.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { byHolder, MAX_HOLDINGS, noAgents, Shortlist } from './activity-pages.js';
import { Checkups } from './checkups.js';

/** This many agents in trouble get a checkup even if the search leaves them out, because the totals count them. */
const MAX_TROUBLED = 100;

type AgentsQuery = Query<'activity' | 'tasks'> & { op: 'activity' };

interface Ranked extends Verdict {
  readonly agentId: string;
  readonly session: Session;
}

interface Ranking extends Pick<ActivityPage, 'totals' | 'matched'> {
  /** The worst sessions that match the search. */
  readonly listed: readonly Session[];
  readonly troubled: readonly Session[];
}

export class ActivityAnswers {
  readonly #exchange: Exchange;
  readonly #sessions: Sessions;
  readonly #table: MailboxTable;
  readonly #checkups: Checkups;
  /** All event streams are named `http`, so each gets a number when it is first listed. */
  readonly #streams = new WeakMap<Session, number>();
  #lastStream = 0;

  constructor(exchange: Exchange, sessions: Sessions, table: MailboxTable) {
    this.#exchange = exchange;
    this.#sessions = sessions;
    this.#table = table;
    this.#checkups = new Checkups(exchange, sessions);
  }

  async answer(query: Query<'activity' | 'tasks'>): Promise<Answer> {
    const { chores } = this.#exchange;
    if (query.op === 'tasks') return chores.run('listing held jobs', this.#jobs(query));
    const overdue = new Set(query.overdue);
    // The first ranking chooses agents for checkups, and the second one has their answers.
    const rank = (): Promise<Ranking> => chores.runPaced('ranking agents', this.#rank(query, overdue));
    if (query.onlyStuck) {
      const ranking = await rank();
      // The next query has the answers, which show whether these agents are still stuck.
      this.#checkups.send(ranking.listed);
      return chores.runPaced('listing stuck agents', this.#list(ranking, overdue));
    }
    await this.#checkups.refresh(async () => {
      const { listed, troubled } = await rank();
      return [...troubled, ...listed];
    });
    return chores.runPaced('listing the activity of agents', this.#list(await rank(), overdue));
  }

  /** Builds no rows, because most agents of a crowd are not listed. */
  *#rank({ search, limit, onlyStuck, also }: AgentsQuery, overdue: ReadonlySet<string>): Strides<Ranking> {
    this.#exchange.tick();
    const worst = new Shortlist<Ranked>(limit, byTrouble);
    const troubled: Session[] = [];
    const totals = noAgents();
    let matched = 0;
    for (const session of this.#sessions.all()) {
      const { state, trouble } = verdictOn(session, this.#exchange, isOverdue(session, overdue));
      // The old shard still lists a session that is on its way here.
      if (!session.isArriving && (trouble !== null || !isStream(session))) {
        const agentId = this.#nameOf(session);
        totals[state]++;
        if (trouble !== null && troubled.length < MAX_TROUBLED) troubled.push(session);
        if (
          (!onlyStuck || state === 'stuck' || also?.includes(agentId)) &&
          this.#matches(agentId, session, search)
        ) {
          matched++;
          worst.add({ agentId, state, trouble, session });
        }
      }
      yield;
    }
    return { listed: worst.items.map(({ session }) => session), troubled, totals, matched };
  }

  *#list({ listed, totals, matched }: Ranking, overdue: ReadonlySet<string>): Strides<Answer> {
    // An agent's state may have changed since the ranking.
    const rows = new Shortlist<AgentActivity>(listed.length, byTrouble);
    for (const session of listed) {
      const row = activityOf(session, this.#exchange, isOverdue(session, overdue));
      rows.add({ ...row, agentId: this.#nameOf(session) });
      yield;
    }
    return { op: 'activity', page: { agents: rows.page(), totals, matched, missing: [] } };
  }

  #nameOf(session: Session): string {
    if (!isStream(session)) return session.agent.agentId;
    if (!this.#streams.has(session)) this.#streams.set(session, ++this.#lastStream);
    const { slot, node } = this.#exchange.settings;
    return `${session.agent.agentId}#${slot}.${this.#streams.get(session)}@${node}`;
  }

  /** `search` is in lower case. */
  #matches(name: string, { agent }: Session, search: string): boolean {
    if (search === '') return true;
    return [name, agent.agentType, this.#exchange.settings.node].some((text) =>
      text.toLowerCase().includes(search),
    );
  }

  *#jobs({ agents, withIdle, withBreakers }: Query<'activity' | 'tasks'> & { op: 'tasks' }): Strides<Answer> {
    const wanted = agents === null ? null : new Set(agents);
    const { stuckAfter } = this.#exchange.settings;
    const found = new Shortlist<HeldJobs>(MAX_HOLDINGS, byHolder);
    for (const { home } of this.#table.inSlot(this.#exchange.settings.slot)) {
      yield;
      if (home === null || (home.mailbox.inFlight === 0 && !withIdle && !withBreakers)) continue;
      const { mailbox, consumers, notice } = home;
      const serving = mailbox.consumers.filter(({ isServing }) => isServing).length;
      for (const consumer of consumers.values()) {
        const { name: agentId, inFlight: held, timeouts } = consumer;
        const heldFor = Math.floor(mailbox.heldFor(consumer, performance.now()));
        const oldest = consumer.leases.head;
        const isOverdue = oldest !== null && heldFor >= patienceWith(oldest, stuckAfter);
        if ((held > 0 || withIdle) && (wanted?.has(agentId) ?? isOverdue)) {
          const others = serving - Number(consumer.isServing);
          const waiting = mailbox.waiting - mailbox.notDue;
          found.add({
            agentId,
            mailbox: notice.name,
            held,
            heldFor,
            waiting,
            others,
            ...(timeouts > 0 && { timeouts }),
          });
        }
        // A breaker stays half-open for as long as no job comes.
        const { breaker } = consumer;
        if (
          withBreakers &&
          (breaker.isCoolingDown(performance.now()) || (breaker.state !== 'closed' && held > 0))
        )
          found.add({
            agentId,
            mailbox: notice.name,
            held: 0,
            heldFor: 0,
            waiting: 0,
            others: 0,
            breaker: true,
          });
        yield;
      }
    }
    return { op: 'tasks', page: { tasks: found.page(), missing: [] } };
  }
}

/**
 * How long a job may show no progress (ms). A healthy task may be quiet for hours. Its only sign of life is then a
 * renewal, which may come as rarely as every third of the lease.
 */
function patienceWith({ bytes, start, end, lease }: MailboxEntry, stuckAfter: number): number {
  return isOfTask(bytes, start, end) ? Math.max(stuckAfter, lease / 2) : stuckAfter;
}

function isStream({ agent }: Session): boolean {
  return agent.epoch === 0;
}

function isOverdue(session: Session, agentIds: ReadonlySet<string>): boolean {
  return !isStream(session) && agentIds.has(session.agent.agentId);
}
