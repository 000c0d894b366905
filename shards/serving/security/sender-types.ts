/**
 * Finds the type of a sender for the limit `stored`. A stored message has only its sender's name, and it outlives
 * the connection and the token that fixed the type. So the node remembers the latest type of each name.
 * A derived name has only a digest of its subject. So the node also remembers the strictest entry for each digest.
 */
import { constants, openSync } from 'node:fs';
import { join } from 'node:path';
import { type Limits, lowestOf } from '../../../lib/security/limits.js';
import { suffixIn, suffixOf } from '../../../lib/security/names.js';
import type { Rights } from '../../../lib/security/rights.js';
import {
  entriesIn,
  type LimitsSection,
  NO_RIGHTS_FILE,
  ownLimitsIn,
  type RightsFile,
  typeAccountsOf,
} from '../../../lib/security/rights-file.js';
import {
  keyOf,
  NumbersInFile,
  NumbersInMemory,
  type SharedNumbers,
} from '../../base/runtime/shared-numbers.js';
import type { Directory } from '../../live/directory.js';
import type { SenderAccounts } from '../../stored/mailboxes/stored-limit.js';

const TABLE = 0;
const NOTHING = 0;

export class SenderTypes {
  /** The key of a type, by the key of a name. Also the key of an entry, by that of a subject's digest. */
  readonly #types: SharedNumbers;
  readonly #directory: Directory;
  readonly #node: string;
  #limits = NO_RIGHTS_FILE.limits;

  constructor(directory: Directory, node: string, dataDir: string | undefined) {
    this.#types = openTypes(dataDir);
    this.#directory = directory;
    this.#node = node;
  }

  /** Remembers what a client's name does not tell. An HTTP request without a type leaves that of the agent. */
  note(
    { identity, type, entries }: Pick<Rights, 'identity' | 'type' | 'entries'>,
    source: 'session' | 'request' = 'session',
  ): void {
    const { name, subject, grant } = identity;
    // A later file may change the type that follows from the name alone.
    const isByName = suffixIn(name) === null && entries.every(({ place }) => !place.startsWith('claims.'));
    const fixed = isByName ? grant?.type : (type ?? undefined);
    if (fixed !== undefined || source === 'session') this.#set(name, fixed);
    if (subject === undefined || suffixIn(name) === null) return;
    const own = ownLimitsIn(this.#limits, identity).filter(([, { stored }]) => stored !== undefined);
    const lowest = own.sort(([, a], [, b]) => a.stored! - b.stored!).at(0);
    this.#set(`subject ${suffixIn(name)}`, lowest && entryName(this.#limits, lowest));
  }

  /** Adopts a file. Returns null if it has no limit `stored`. */
  accountsUnder(file: RightsFile): SenderAccounts | null {
    const { limits } = file;
    this.#limits = limits;
    const { agents, types } = limits;
    const own = [...agents, ...(limits.subjects ?? [])];
    if ([...own, ...types].every(([, { stored }]) => stored === undefined)) return null;
    const typesByKey = new Map(types.map(([type]) => [keyOf(type), type]));
    const limitsByKey = new Map(own.map((entry) => [keyOf(entryName(limits, entry)), entry[1]]));
    // An agent of another node was never noted here.
    const subjects = new Map(own.map(([key]) => [suffixOf(key), key]));
    return {
      recordOf: (name) => this.#directory.get(name),
      accountsOf: (name) => {
        const suffix = suffixIn(name);
        const client = { name, subject: suffix === null ? name : subjects.get(suffix) };
        const filed = entriesIn(file, client, undefined).find(({ grant }) => grant.type !== undefined);
        const ofType = typeAccountsOf(
          limits,
          filed?.grant.type ?? typesByKey.get(this.#typeOf(name)) ?? null,
        );
        const noted =
          suffix === null ? undefined : limitsByKey.get(this.#types.get(TABLE, keyOf(`subject ${suffix}`)));
        const found = [...ownLimitsIn(limits, client).map(([, one]) => one), noted ?? {}];
        // The digest is all that the names of one subject have in common.
        return [{ kind: 'subject', name: suffix ?? suffixOf(name), limits: lowestOf(found) }, ...ofType];
      },
    };
  }

  #set(name: string, text: string | undefined): void {
    const [key, value] = [keyOf(name), text === undefined ? NOTHING : keyOf(text)];
    if (this.#types.get(TABLE, key) !== value) this.#types.set(TABLE, key, value);
  }

  #typeOf(name: string): number {
    const record = this.#directory.get(name);
    // Another node tells only the agentType, and not whether a token has fixed it.
    if (record !== null && record.node !== this.#node) this.#set(name, record.agentType);
    return this.#types.get(TABLE, keyOf(name));
  }
}

function entryName({ agents }: LimitsSection, entry: readonly [string, Limits]): string {
  return `${agents.includes(entry) ? 'agents' : 'subjects'} ${entry[0]}`;
}

/** All shards share one file in the data directory. */
function openTypes(dataDir: string | undefined): SharedNumbers {
  try {
    if (dataDir !== undefined)
      return new NumbersInFile(
        openSync(join(dataDir, 'sender-types'), constants.O_RDWR | constants.O_CREAT, 0o600),
      );
  } catch (error) {
    // A node must start on a full disk, so that its consumers can make room.
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
  }
  return new NumbersInMemory();
}
