/**
 * Lists, moves and removes mailboxes and their jobs, and releases jobs. `MailboxAdmin` asks the whole cluster from any
 * shard, and `MailboxAnswers` answers for one shard.
 *
 * A `scope` limits an admin to the mailboxes whose patterns lie wholly inside it. Others seem not to exist.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { MailboxPage, MailboxRemoval, MailboxSummary } from '../../../lib/mailbox.js';
import type { ClusterNode, MailboxBalance } from '../../../lib/mesh.js';
import { type AdminScope, insideOf } from '../../../lib/security/admin-rights.js';
import type { Release } from '../../../lib/telemetry/activity.js';
import type { JobPage, JobRemoval, JobState } from '../../../lib/telemetry/jobs.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { isOfBus } from '../../live/control/mailbox-notice.js';
import type { Answer, Query, QueryTo } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Consumer } from '../../stored/mailbox-queue/consumer.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { MailboxRef } from '../../stored/mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import type { Relocation } from '../../stored/replication/relocation.js';
import { expectAnswer } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';
import { listJobs, removeJob } from './job-answers.js';
import { rebalanceMailboxes } from './mailbox-moves.js';
import { PageWriter } from './page-writer.js';
import { type RefusalParts, refusalOf } from './refusals.js';
import { answerSupervisor } from './worker-answers.js';

export class MailboxAdmin {
  readonly #queries: ClusterQuery;
  readonly #table: MailboxTable;

  constructor(queries: ClusterQuery, table: MailboxTable) {
    this.#queries = queries;
    this.#table = table;
  }

  /**
   * Lists at most `limit` mailboxes after `cursor`, sorted by name. A `kind` of null matches all kinds. A
   * page may be short or empty even though more mailboxes follow. Rejects with NO_JOURNAL.
   */
  async list(
    kind: string | null,
    cursor: string | null,
    limit: number,
    scope?: AdminScope,
  ): Promise<MailboxPage> {
    return expectAnswer(await this.#queries.all({ op: 'mailboxes', kind, cursor, limit, scope }), 'mailboxes')
      .page;
  }

  /** The topics that a mailbox stores. Its name fixes them, so all nodes agree. Throws NOT_FOUND. */
  patternOf(name: string, scope?: AdminScope): string {
    return this.#find(name, scope).notice.pattern;
  }

  /**
   * With `force`, the messages in the mailbox are purged. Rejects with NOT_FOUND, MAILBOX_IN_USE or
   * MAILBOX_UNAVAILABLE.
   */
  async remove(name: string, force: boolean): Promise<MailboxRemoval> {
    const mailbox = this.#find(name);
    return expectAnswer(await this.#queries.home(mailbox, { op: 'remove', mailbox: name, force }), 'removed')
      .removal;
  }

  /** Gives the jobs that an agent holds to the other consumers. Rejects with NOT_FOUND or MAILBOX_UNAVAILABLE. */
  async release(name: string, agentId: string): Promise<Release> {
    const answer = await this.#queries.home(this.#find(name), { op: 'release', mailbox: name, agentId });
    return expectAnswer(answer, 'released').release;
  }

  /** Lists at most `limit` jobs with offsets above `after`. Rejects with NOT_FOUND or MAILBOX_UNAVAILABLE. */
  async jobs(
    name: string,
    { state, after, limit }: { state: JobState | null; after: number; limit: number },
    scope?: AdminScope,
  ): Promise<JobPage> {
    const query = { op: 'jobs', mailbox: name, state, after, limit } as const;
    return expectAnswer(await this.#queries.home(this.#find(name, scope), query), 'jobs').page;
  }

  /** Rejects with NOT_FOUND or MAILBOX_UNAVAILABLE. */
  async removeJob(name: string, offset: number): Promise<JobRemoval> {
    const answer = await this.#queries.home(this.#find(name), { op: 'remove-job', mailbox: name, offset });
    return expectAnswer(answer, 'job-removed').removal;
  }

  /** `nodes` are all nodes of the cluster. Rejects with CANNOT_REBALANCE or MAILBOX_UNAVAILABLE. */
  async rebalance(nodes: readonly ClusterNode[], isDryRun: boolean): Promise<MailboxBalance> {
    return rebalanceMailboxes(this.#queries, this.#table, nodes, isDryRun);
  }

  /** Rejects with MAILBOX_UNAVAILABLE. */
  async workers(query: Query<'workers'>): Promise<Answer<'workers'>> {
    const mailbox = this.#table.named(query.mailbox);
    if (mailbox === undefined) throw notServedHere(query.mailbox);
    return expectAnswer(await this.#queries.home(mailbox, query), 'workers');
  }

  nameOf(handle: number): string | undefined {
    return this.#table.find(handle)?.notice.name;
  }

  #find(name: string, scope?: AdminScope): MailboxRef {
    const mailbox = this.#table.named(name);
    if (
      mailbox === undefined ||
      mailbox.notice.kind === 'copy' ||
      isOfBus(name) ||
      !insideOf(scope)(mailbox.notice.pattern)
    )
      throw noMailbox(name);
    return mailbox;
  }
}

/** An error names at most this many consumers. */
const MAX_NAMED = 3;

/** Answers queries about the mailboxes of this shard. */
export class MailboxAnswers {
  readonly #parts: RefusalParts;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #mailboxes: Mailboxes<Relocation>;
  readonly #interest: Interest;

  constructor(parts: RefusalParts & { readonly interest: Interest; readonly table: MailboxTable }) {
    const { exchange, interest, table, mailboxes } = parts;
    this.#parts = parts;
    this.#exchange = exchange;
    this.#interest = interest;
    this.#table = table;
    this.#mailboxes = mailboxes;
  }

  /** Rejects with a FlowbusError if the query cannot be carried out. */
  async answer(query: QueryTo<'mailboxes'>): Promise<Answer> {
    const { chores, counters } = this.#exchange;
    const needsAllJobs = query.op === 'jobs' || query.op === 'remove-job' || query.op === 'remove';
    const dormant = needsAllJobs ? this.#homeOf(query.mailbox).dormant : null;
    if (dormant !== null) await dormant.allLoaded;
    switch (query.op) {
      case 'mailboxes':
        return chores.run('listing mailboxes', this.#page(query));
      case 'remove':
        return this.#remove(query);
      case 'release':
        return this.#release(query);
      case 'move':
        this.#mailboxes.relocation.transfers?.request(this.#homeOf(query.mailbox), query.to);
        return { op: 'passed' };
      case 'workers':
        return answerSupervisor(
          this.#mailboxes,
          this.#homeOf(query.mailbox),
          query,
          this.#exchange.wall.now(),
        );
      case 'jobs':
        return chores.run('listing jobs', listJobs(this.#mailboxes, this.#homeOf(query.mailbox), query));
      case 'remove-job': {
        const answer = removeJob(this.#mailboxes, this.#homeOf(query.mailbox), query.offset);
        counters[C.mailboxPurged]++;
        await this.#mailboxes.flushRemovals();
        return answer;
      }
    }
  }

  *#page({ kind, cursor, limit, scope }: QueryTo<'mailboxes'> & { op: 'mailboxes' }): Strides<Answer> {
    const isInside = insideOf(scope);
    // Collect the first names in order. One extra name shows that more follow.
    const names: string[] = [];
    for (const { notice } of this.#table.own.after(cursor)) {
      const { name } = notice;
      const isOfKind = kind === null ? notice.kind !== 'copy' : kind === notice.kind;
      const isListed = isOfKind && !isOfBus(name) && name !== names.at(-1) && isInside(notice.pattern);
      if (isListed && names.push(name) > limit) break;
      yield;
    }
    const page = new PageWriter<MailboxSummary>(limit);
    let read = 0;
    while (read < Math.min(limit, names.length) && !page.isFull) {
      // If a mailbox has two homes, list only the one that outranks the other.
      const home = this.#table.named(names[read++])?.home;
      if (home != null) page.add(this.#summaryOf(home));
      yield;
    }
    const end = read < names.length ? names[read - 1] : null;
    return { op: 'mailboxes', page: { mailboxes: page.items, cursor: end, missing: [] } };
  }

  #summaryOf(home: Home): MailboxSummary {
    const { notice, mailbox, consumers, awaySince } = home;
    const refuses = refusalOf(this.#parts, home);
    const { name, kind, pattern, node } = notice;
    return {
      name,
      kind: kind as MailboxSummary['kind'],
      pattern,
      node,
      shard: this.#exchange.settings.slot,
      waiting: mailbox.waiting,
      unacked: mailbox.inFlight,
      ...(mailbox.notDue > 0 && { delayed: mailbox.notDue }),
      ...(this.#mailboxes.withholding.isPaused(name) && { paused: true }),
      ...(refuses && { refuses }),
      bytes: mailbox.bytes - mailbox.spareBytes,
      consumers: consumers.size,
      ...(kind === 'capability' && {
        needed: mailbox.workersNeeded(this.#mailboxes.withholding.isPaused(name)),
      }),
      oldest: mailbox.oldest,
      unusedSince: consumers.size === 0 ? awaySince : null,
    };
  }

  #homeOf(name: string): Home {
    const known = this.#table.named(name);
    if (known === undefined) throw noMailbox(name);
    if (known.home === null) throw notServedHere(name);
    return known.home;
  }

  #release({ mailbox: name, agentId }: QueryTo<'mailboxes'> & { op: 'release' }): Answer {
    const home = this.#homeOf(name);
    const consumers = home.mailbox.consumersNamed(agentId);
    if (consumers.length === 0)
      throw new FlowbusError('NOT_FOUND', `Agent ${agentId} does not consume from the mailbox ${name}.`);
    const released = consumers.reduce((sum, consumer) => sum + this.#mailboxes.takeAway(home, consumer), 0);
    const others = home.mailbox.consumers.filter((other) => other.name !== agentId && other.isServing).length;
    return { op: 'released', release: { mailbox: name, agentId, released, others } };
  }

  /** Resolves when every live shard of the node knows that the mailbox is removed. */
  async #remove({ mailbox: name, force }: QueryTo<'mailboxes'> & { op: 'remove' }): Promise<Answer> {
    if (this.#homeOf(name).replica?.isWhole === false)
      await this.#mailboxes.relocation.replication!.ready(this.#homeOf(name));
    const home = this.#homeOf(name);
    // A copy that misses the removal would bring the mailbox back.
    if (home.notice.placement?.witness != null && !home.replica?.isWhole)
      throw new FlowbusError('MAILBOX_UNAVAILABLE', `The mailbox ${name} waits for a new copy. Try again.`);
    // Finish pending writes first. Their publishers get their acks, and the messages count as purged.
    this.#mailboxes.writer.fanOut.finishFor(home.number);
    this.#mailboxes.cycle();
    const { mailbox, consumers } = home;
    if (consumers.size > 0)
      throw new FlowbusError(
        'MAILBOX_IN_USE',
        `${namesOf(consumers.values())} from the mailbox ${name}. Stop all its consumers first, or they will create it again.`,
      );
    if (mailbox.jobs + home.dying > 0 && !force)
      throw new FlowbusError(
        'MAILBOX_IN_USE',
        `The mailbox ${name} holds messages (${mailbox.jobs + home.dying}). Use force to purge them.`,
      );
    const { relocation, tasks } = this.#mailboxes;
    if ((mailbox.messages > 0 || tasks.archive.has(home)) && !force)
      throw new FlowbusError(
        'MAILBOX_IN_USE',
        `The mailbox ${name} keeps share links, schedules or the results of finished tasks. Use force to purge them.`,
      );
    const purging = tasks.archive.purge(home);
    relocation.shut(home, 'an admin has removed it');
    relocation.movedAway(home);
    const purged = await this.#exchange.chores.run('purging a mailbox', home.purge());
    this.#mailboxes.cycle();
    this.#exchange.counters[C.mailboxPurged] += purged;
    await Promise.all([this.#interest.settled(), this.#mailboxes.flushRemovals()]);
    if (!(await purging))
      throw new FlowbusError(
        'JOURNAL_FULL',
        `The mailbox ${name} is removed, but the archive could not delete its finished tasks. A new mailbox of this name has them again. See the node's log.`,
      );
    return { op: 'removed', removal: { name, purged } };
  }
}

function noMailbox(name: string): FlowbusError {
  return new FlowbusError('NOT_FOUND', `There is no mailbox ${name}.`);
}

/** `worker-1, worker-2 and 5 others consume` */
function namesOf(consumers: Iterable<Consumer>): string {
  const names = [...new Set(Array.from(consumers, ({ name }) => name))];
  const others = names.length - MAX_NAMED;
  const named = names.slice(0, MAX_NAMED).join(', ');
  if (others > 0) return `${named} and ${others} others consume`;
  return `${named} ${names.length === 1 ? 'consumes' : 'consume'}`;
}
