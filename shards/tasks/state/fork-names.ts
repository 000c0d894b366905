/**
 * The states of a fork lie beside those of its asker, and so share their room. Their names begin with the fork's prefix.
 * The state whose name is only that prefix has an entry for each state that the fork has copied.
 */
import type { TaskRecord } from '../../../lib/wire/task.js';

export type Fork = Pick<TaskRecord, 'address' | 'createdAt'>;

/** No name of a client has a control character. */
export function prefixOf(fork: Fork | undefined): string {
  return fork === undefined ? '' : `${fork.createdAt}\t${fork.address}\n`;
}

export function prefixIn(name: string): string {
  return name.slice(0, name.indexOf('\n') + 1);
}

export function forkOfPrefix(prefix: string): Fork {
  const [createdAt, address] = prefix.slice(0, -1).split('\t');
  return { address, createdAt: Number(createdAt) };
}

export function isListOfCopies(name: string): boolean {
  return name.endsWith('\n');
}
