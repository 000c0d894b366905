/** Reports the name and the rights of an accepted token, for `flowbus token explain`. */
import type { Grant } from './grant.js';
import type { Rights } from './rights.js';
import type { Entry } from './rights-file.js';

export interface TokenReport {
  readonly subject: string | null;
  readonly name: string;
  /** The rights claim. */
  readonly grant: Grant | null;
  readonly entries: readonly Entry[];
}

export function reportOf({ identity, entries }: Rights): TokenReport {
  const { subject = null, name, grant } = identity;
  return { subject, name, grant, entries };
}
