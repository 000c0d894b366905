/** The limits and shortages for which a node that runs refuses work, with their remedies. Browsers load this file. */
import type { Obstacle } from '../mesh.js';
import { showSample } from './damage-reports.js';

/** `where` is the node, or some of its mailboxes. */
const WORDS = {
  'keys-missing': (where) =>
    `${where} has no key with which to check tokens, so it refuses every client. Its log says why.`,
  'connections-full': (where) =>
    `${where} has reached maxConnections or its limit on open files, and refuses further clients. Look for a program that leaks connections, add a node, or raise maxConnections and ulimit -n.`,
  emergency: (where) =>
    `${where} is in emergency mode, and refuses work of low priority. To end that mode, undo its entry in "flowbus recovery ls".`,
  'memory-short': (where) =>
    `${where} is near its memory limit, and refuses new tasks and jobs. Add workers or consumers, or raise the setting memory.`,
  'journal-full': (where) =>
    `The journal of ${where} is nearly full, and refuses new tasks and jobs. Add workers or consumers, purge dead letters, or raise journalSize.`,
  'archive-full': (where) =>
    `The archive of ${where} is full of results that must stay, so the node refuses new tasks. Free space on its disk, raise archiveSize, or read the results.`,
  'mailbox-full': (where) =>
    `New work is refused, because waiting work fills ${where}. Add workers or consumers, or raise mailboxSize and mailboxMessages. A nearly full journal or disk lowers these limits.`,
  'letters-fill-mailbox': (where) =>
    `New jobs are refused, because dead letters fill ${where}. Mend their cause, and replay or purge them with "flowbus dlq".`,
  'tasks-fill-memory': (where) =>
    `New tasks are refused, because open tasks take the whole portion of memory of ${where}. Add workers, cancel tasks, or raise the setting memory.`,
  'copies-missing': (where) =>
    `New work is refused, because no other node keeps a copy of ${where}. Bring back or mend the other nodes, and stop none. Their logs say why they refuse a copy.`,
} as const satisfies Record<string, (where: string) => string>;

export type ObstacleCode = keyof typeof WORDS;
export const OBSTACLE_CODES = Object.keys(WORDS) as ObstacleCode[];

/** An unknown obstacle is still one. */
export function showObstacle(node: string, { code, mailboxes }: Obstacle): string {
  const where = mailboxes ? `${showSample(mailboxes)} on ${node}` : node;
  return Object.hasOwn(WORDS, code)
    ? WORDS[code as ObstacleCode](where)
    : `Work for ${where} is refused (${code}). Ask that node for the remedy.`;
}
