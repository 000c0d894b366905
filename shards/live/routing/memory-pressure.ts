/**
 * Holds live publishers, topic by topic, while the node is short of memory. The primary sets the level
 * (processes/memory-guard.ts). Mailboxes and the pool of payloads read it too.
 */
import { REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { Flag, LANE_CRITICAL } from '../../../lib/wire/frame.js';
import type { Backlogs } from './backlogs.js';
import { ALL_TOPICS, type Holds } from './holds.js';
import type { Route } from './route.js';
import type { Run } from './run.js';
import type { SenderId } from './sender-ids.js';

/** Stored messages are refused first. So they leave room for live ones, even if no consumer ever comes. */
export const MemoryLevel = { normal: 0, refusing: 1, holding: 2 } as const;
export type MemoryLevel = (typeof MemoryLevel)[keyof typeof MemoryLevel];

/** A sender with more held topics is held as a whole. It may be using each topic only once. */
const MAX_TOPICS = 1024;
/** Senders may come and go without end, so the holds begin anew at this many. */
const MAX_SENDERS = 65_536;

export class MemoryPressure {
  #level: MemoryLevel = MemoryLevel.normal;
  readonly #backlogs: Backlogs;
  readonly #holds: Holds;
  /** The number of held topics, by sender. */
  readonly #topics = new Map<SenderId, number>();

  constructor(holds: Holds, backlogs: Backlogs) {
    this.#backlogs = backlogs;
    this.#holds = holds;
  }

  get isShort(): boolean {
    return this.#level !== MemoryLevel.normal;
  }

  get level(): MemoryLevel {
    return this.#level;
  }

  set level(level: MemoryLevel) {
    if (level < this.#level) this.#releaseAll();
    this.#level = level;
    this.#backlogs.isShort = this.isShort;
  }

  /** Call it for each run while memory `isShort`. The run itself is still delivered. */
  see(route: Route, { from, topic, lane, flags }: Run): void {
    if (from.number === 0 || lane === LANE_CRITICAL || (flags & Flag.assured) !== 0) return;
    // A group stores live messages too, and their publishers cannot be refused.
    if (this.#level !== MemoryLevel.holding && !route.mailboxes.some(isGroup)) return;
    if (topic.startsWith(REPLY_PREFIX)) return;
    if (this.#holds.has(from, topic) || this.#holds.has(from, ALL_TOPICS)) return;
    if (this.#topics.size === MAX_SENDERS) this.#releaseAll();
    const topics = this.#topics.get(from) ?? 0;
    this.#topics.set(from, topics + 1);
    this.#holds.add(from, topics < MAX_TOPICS ? topic : ALL_TOPICS);
  }

  #releaseAll(): void {
    this.#topics.clear();
    this.#holds.releaseAll();
  }
}

function isGroup(mailbox: { readonly isGroup: boolean }): boolean {
  return mailbox.isGroup;
}
