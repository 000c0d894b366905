/**
 * Finds the type of a sender for the limit `stored`. A stored message has only its sender's name, and it outlives
 * the connection and the token that fixed the type. So the node remembers the latest type of each name.
 */
import { join } from 'node:path';
import type { Directory } from '../../lib/directory.js';
import { accountsOf, grantsIn, type RightsFile } from '../../lib/security/rights-file.js';
import type { SenderAccounts } from '../mailboxes/stored-limit.js';
import { keyOf, NumbersInFile, NumbersInMemory, type SharedNumbers } from '../runtime/shared-numbers.js';

const TABLE = 0;
const NO_TYPE = 0;

export class SenderTypes {
  /** The key of a type, by the key of a name. */
  readonly #types: SharedNumbers;
  readonly #directory: Directory;
  readonly #node: string;

  constructor(directory: Directory, node: string, dataDir: string | undefined) {
    this.#types = openTypes(dataDir);
    this.#directory = directory;
    this.#node = node;
  }

  note(name: string, type: string | undefined): void {
    const [key, value] = [keyOf(name), type === undefined ? NO_TYPE : keyOf(type)];
    if (this.#types.get(TABLE, key) !== value) this.#types.set(TABLE, key, value);
  }

  /** Null if the file has no limit `stored`. */
  accountsUnder(file: RightsFile): SenderAccounts | null {
    const { agents, types } = file.limits;
    if ([...agents, ...types].every(([, { stored }]) => stored === undefined)) return null;
    const byKey = new Map(types.map(([type]) => [keyOf(type), type]));
    return {
      recordOf: (name) => this.#directory.get(name),
      accountsOf: (name) => {
        const filed = grantsIn(file, { name }, undefined).find(({ type }) => type !== undefined)?.type;
        return accountsOf(file.limits, { name }, filed ?? byKey.get(this.#typeOf(name)) ?? null);
      },
    };
  }

  #typeOf(name: string): number {
    const record = this.#directory.get(name);
    // Another node tells only the agentType, and not whether a token has fixed it.
    if (record !== null && record.node !== this.#node) this.note(name, record.agentType);
    return this.#types.get(TABLE, keyOf(name));
  }
}

/** All shards share one file in the data directory. */
function openTypes(dataDir: string | undefined): SharedNumbers {
  try {
    if (dataDir !== undefined) return new NumbersInFile(join(dataDir, 'sender-types'));
  } catch (error) {
    // A node must start on a full disk, so that its consumers can make room.
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
  }
  return new NumbersInMemory();
}
