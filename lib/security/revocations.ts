/**
 * A revocation is a name and a time. It voids the tokens that were issued for that agent or subject before that
 * time. Of two revocations of one name the later counts, so nodes can merge their tables in any order.
 */
import { agentIdProblem, HTTP_SENDER } from '../topics/topic.js';
import { PROVIDER_TOLERANCE, toleranceOf } from './clocks.js';
import type { Identity } from './identity.js';
import { derivedNameOf, suffixIn, suffixOf } from './names.js';

/** `before` is in whole seconds since the Unix epoch, like a token's `iat`. */
export type Revocation = readonly [name: string, before: number];

/** The most revoked names of a node. A node forgets no name, because a token without `iat` must stay void. */
export const MAX_REVOCATIONS = 10_000;

/** The last second that a Date can hold. */
const LAST_SECOND = 8.64e12;

/** A revocation as the HTTP API shows it. */
export interface RevocationSummary {
  readonly agentId: string;
  /** Milliseconds since the Unix epoch. */
  readonly issuedBefore: number;
}

export interface RevocationPage {
  readonly revocations: readonly RevocationSummary[];
  readonly cursor: string | null;
}

export interface RevocationResult extends RevocationSummary {
  /** False if the node has no data directory, and so forgets the revocation when it stops. */
  readonly stored: boolean;
  /** The nodes that have not confirmed it. `*` stands for all other nodes. */
  readonly missing: readonly string[];
}

/** Whether every release accepts `name` in its table. Up to 0.5.0, `http` stood for tokens that named no agent. */
function isStorable(name: string): boolean {
  return name === HTTP_SENDER || agentIdProblem(name) === null;
}

/** Why `name` cannot be revoked, or null if it can. Any `sub` can, unless it looks like a pattern or a typing error. */
export function revokedNameProblem(name: string): string | null {
  if (name.includes('*')) return "the name has '*'; revoke each name by itself";
  return name === '' || name !== name.trim() ? 'the name is empty, or has a space at one end' : null;
}

/**
 * The name under which a revocation is stored. Nodes refuse a whole table for one name that is no agentId.
 * So any other `sub` becomes an agentId: its start, and a digest of all of it.
 */
export function storedNameOf(name: string): string {
  return isStorable(name) ? name : derivedNameOf(name);
}

function isRevocation(value: unknown): value is Revocation {
  if (!Array.isArray(value)) return false;
  const [name, before] = value as unknown[];
  if (typeof name !== 'string' || !isStorable(name)) return false;
  return typeof before === 'number' && Number.isInteger(before) && before > 0 && before <= LAST_SECOND;
}

/** Reads a JSON list of revocations, from a file or from another node. Returns null if it is invalid. */
export function parseRevocations(text: string): Revocation[] | null {
  try {
    const list: unknown = JSON.parse(text);
    return Array.isArray(list) && list.every(isRevocation) ? list : null;
  } catch {
    return null;
  }
}

/** Iterates in the order in which the names were first revoked. */
export class RevocationTable implements Iterable<Revocation> {
  readonly #before = new Map<string, number>();
  /** By the end that the derived names of a subject share: the one with the latest revocation. */
  readonly #bySuffix = new Map<string, string>();

  get size(): number {
    return this.#before.size;
  }

  [Symbol.iterator](): Iterator<Revocation> {
    return this.#before.entries();
  }

  /** The time of a name's revocation, or 0 if it has none. */
  before(name: string): number {
    return this.#before.get(name) ?? 0;
  }

  /** Whether the revocation says more than the table does. */
  lacks([name, before]: Revocation): boolean {
    return before > this.before(name);
  }

  /** Returns the revocations that changed the table. A full table takes no new names. */
  merge(revocations: Iterable<Revocation>): Revocation[] {
    const changes: Revocation[] = [];
    for (const revocation of revocations) {
      const [name, before] = revocation;
      if (!this.lacks(revocation) || (this.size >= MAX_REVOCATIONS && !this.#before.has(name))) continue;
      this.#before.set(name, before);
      const suffix = suffixIn(name);
      if (suffix !== null && before >= this.before(this.#bySuffix.get(suffix) ?? name))
        this.#bySuffix.set(suffix, name);
      changes.push(revocation);
    }
    return changes;
  }

  /** Why the client's token is void, or null if it is not. */
  refusal(identity: Identity): string | null {
    const refusals = this.#namesOf(identity).map((name) => this.#refusal(name, identity));
    return refusals.find((refusal) => refusal !== null) ?? null;
  }

  /** The time of the latest revocation that covers the client, or 0. */
  latest(identity: Identity): number {
    return Math.max(...this.#namesOf(identity).map((name) => this.before(name)));
  }

  #namesOf({ name, subject, fromProvider }: Identity): string[] {
    if (subject === undefined) return [name];
    const names = [name, storedNameOf(subject)];
    // The holder of a token could otherwise come back under another name.
    const other = this.#bySuffix.size > 0 ? this.#bySuffix.get(suffixOf(subject)) : undefined;
    if (other !== undefined) names.push(other);
    // Older releases named such a token `http`. An upgrade must not undo the revocation of that name.
    if (!fromProvider && !isStorable(subject)) names.push(HTTP_SENDER);
    return names;
  }

  #refusal(name: string, { issuedAt, fromProvider }: Identity): string | null {
    const before = this.before(name);
    if (before === 0) return null;
    const revoked = `The tokens of ${name} from before ${new Date(before * 1000).toISOString()} are revoked`;
    if (issuedAt === null) return `${revoked}, and this one does not say when it was issued (iat).`;
    // Otherwise no revocation could ever end a token whose iat is in milliseconds.
    if (issuedAt > Date.now() / 1000 + toleranceOf(fromProvider))
      return `${revoked}, and the iat of this one lies in the future. Check that the issuer's clock is right, and that it counts seconds.`;
    if (issuedAt < before) return `${revoked}.`;
    return fromProvider && issuedAt < before + PROVIDER_TOLERANCE
      ? `${revoked}. So are those of the next ${PROVIDER_TOLERANCE} s, because the provider's clock may be ahead.`
      : null;
  }
}
