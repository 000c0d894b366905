import { hash } from 'node:crypto';
import { ADDRESS_DIGITS } from '../../../lib/wire/task.js';

/** The address of a task. `owner` is that of its id, or the address of its parent. */
export function addressOf(to: string, owner: string, id: string): string {
  // A template would make a tree of five strings, which is slower to keep and to read.
  return [hash('sha256', `${owner} ${id}`, 'hex').slice(0, ADDRESS_DIGITS), to].join('@');
}
