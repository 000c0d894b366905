/** Finds the mailboxes in trouble, for the dashboard and for `flowbus top`. It must load in a browser. */
import type { MailboxPage, MailboxRefusal, MailboxSummary } from '../mailbox.js';
import type { HeldJobs } from './activity.js';

const REFUSING = {
  'disk-full': 'disk full',
  'disk-failing': 'disk failing',
  'memory-short': 'memory short',
  'journal-full': 'journal full',
  'archive-full': 'archive full',
  'mailbox-full': 'full',
  'letters-fill-mailbox': 'full of dead letters',
  'tasks-fill-memory': 'too many tasks',
  'copies-missing': 'no copy',
} as const satisfies Record<MailboxRefusal, string>;

/** Worst first. */
const MAILBOX_STATES = [
  ...Object.values(REFUSING),
  'stuck consumer',
  'no consumer',
  'paused',
  'behind',
  'ok',
] as const;
export type MailboxState = (typeof MAILBOX_STATES)[number];

/** A mailbox is behind if a message has been due this long (ms). */
const BEHIND = 30_000;

/** The largest `limit` of the list. */
const PAGE = 500;
const MAX_READ = 20_000;

/**
 * Joins the pages of `GET /v1/mailboxes`. The broker lists by name, so a screen must read them all to find the worst.
 * The result has a cursor if there are too many for that.
 */
export async function readMailboxes(
  ask: (query: Record<string, string>) => Promise<MailboxPage>,
): Promise<MailboxPage> {
  const mailboxes: MailboxSummary[] = [];
  const missing = new Set<string>();
  let cursor: string | null = null;
  do {
    const page: MailboxPage = await ask({ limit: String(PAGE), ...(cursor !== null && { cursor }) });
    mailboxes.push(...page.mailboxes);
    for (const name of page.missing) missing.add(name);
    cursor = page.cursor;
  } while (cursor !== null && mailboxes.length < MAX_READ);
  return { mailboxes, cursor, missing: [...missing] };
}

export interface JudgedMailbox extends MailboxSummary {
  readonly state: MailboxState;
}

/**
 * Adds the state to each mailbox, and puts the worst first. `held` are the jobs of stuck agents. `now` is in
 * milliseconds since the Unix epoch.
 */
export function judgeMailboxes(
  mailboxes: readonly MailboxSummary[],
  held: readonly HeldJobs[],
  now: number,
): JudgedMailbox[] {
  const stuck = new Set(held.map(({ mailbox }) => mailbox));
  const stateOf = ({
    name,
    waiting,
    delayed = 0,
    consumers,
    oldest,
    paused,
    refuses,
  }: MailboxSummary): MailboxState => {
    if (refuses) return REFUSING[refuses] ?? 'full';
    if (stuck.has(name)) return 'stuck consumer';
    if (paused) return 'paused';
    if (waiting > delayed && consumers === 0) return 'no consumer';
    return oldest !== null && now - oldest > BEHIND ? 'behind' : 'ok';
  };
  return mailboxes
    .map((mailbox) => ({ ...mailbox, state: stateOf(mailbox) }))
    .sort((a, b) => MAILBOX_STATES.indexOf(a.state) - MAILBOX_STATES.indexOf(b.state));
}
