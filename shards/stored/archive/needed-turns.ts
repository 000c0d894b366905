/**
 * A replay reads the earlier turns of its conversation again. So an expired turn stays while its conversation has an open
 * task that was submitted between the turn and its expiry. Each sweep of the archive has one `NeededTurns`.
 */
import { MAX_TASK_PAGE, ownerOf, type TaskPage, type TaskRecord } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Candidate } from './surplus.js';

/** Asks the whole cluster, because this archive may hold only a copy. */
export type ListTasks = (query: Query<'task-list'>) => Promise<TaskPage>;

/** By conversation: when its open tasks were created. */
type OpenTasks = Map<string, number[]>;

/** The bytes of a page, which must fit into a query between nodes. */
const ROOM = 48 * 1024;

export class NeededTurns {
  /** The rows that must stay. */
  readonly seqs: number[] = [];
  readonly #list: ListTasks;
  readonly #archiveAge: number;
  /** By mailbox. Undefined if a node does not answer, and then all its turns stay. */
  readonly #open = new Map<string, Promise<OpenTasks | undefined>>();

  constructor(list: ListTasks, archiveAge: number) {
    this.#list = list;
    this.#archiveAge = archiveAge;
  }

  /** Those of the expired tasks that may go. The others enter `seqs`. */
  async unneeded(expired: readonly Candidate[]): Promise<Candidate[]> {
    const unneeded: Candidate[] = [];
    for (const candidate of expired)
      if (candidate.turn && (await this.#isNeeded(candidate.turn))) this.seqs.push(candidate.seq);
      else unneeded.push(candidate);
    return unneeded;
  }

  async #isNeeded(turn: TaskRecord): Promise<boolean> {
    const open = await this.#open.getOrInsertComputed(turn.to, (to) => this.#openIn(to).catch(ignoreRefusal));
    const cameBetween = (time: number): boolean =>
      time >= turn.createdAt && time <= turn.endedAt! + this.#archiveAge;
    return open === undefined || (open.get(conversationOf(turn))?.some(cameBetween) ?? false);
  }

  async #openIn(to: string): Promise<OpenTasks | undefined> {
    const open: OpenTasks = new Map();
    const filter = { to, states: ['waiting', 'working', 'asking'], history: true } as const;
    let cursor: string | null = null;
    do {
      const page = await this.#list({
        op: 'task-list',
        filter,
        owner: null,
        cursor,
        limit: MAX_TASK_PAGE,
        room: ROOM,
      });
      if (page.missing.length > 0) return undefined;
      for (const task of page.tasks)
        if (task.conversation !== null) open.getOrInsert(conversationOf(task), []).push(task.createdAt);
      cursor = page.cursor;
    } while (cursor !== null);
    return open;
  }
}

function conversationOf(task: TaskRecord): string {
  return `${ownerOf(task)}\n${task.tenant ?? ''}\n${task.conversation}`;
}
