/**
 * The names that a token may take. The subject identifies a client, and the name is its agentId.
 *
 * A derived name is readable text, `~`, and a digest of the subject. Only that subject can take it, so no token
 * gets the mail or the tasks of another subject.
 */
import { hash } from 'node:crypto';
import type { JWTPayload } from 'jose';
import { FlowbusError } from '../errors.js';
import { agentIdProblem, HTTP_SENDER, MAX_AGENT_ID_BYTES } from '../topics/topic.js';
import { claimAt } from './claim-path.js';
import { isGeneratedName } from './generated-names.js';
import { offerOf } from './name-offer.js';

export interface Naming {
  /** The paths of claims. The first that the token has gives the readable text. */
  readonly agentNameClaim?: readonly string[] | undefined;
  /** The client may choose the readable text. */
  readonly manyAgents?: boolean;
  /** The token is from an identity provider: see `isFromProvider`. */
  readonly fromProvider?: boolean;
}

const DIGEST_LENGTH = 16;
const DERIVED = /~[\da-f]{16}$/;
/** The most bytes of readable text. */
const MAX_TEXT = MAX_AGENT_ID_BYTES - DIGEST_LENGTH - 1;

function digestOf(text: string): string {
  return hash('sha256', text, 'hex').slice(0, DIGEST_LENGTH);
}

/** The end of all derived names of a subject. */
export function suffixOf(subject: string): string {
  return `~${digestOf(subject)}`;
}

/** The end of a derived name, which tells its subject from others. Null for any other name. */
export function suffixIn(name: string): string | null {
  return DERIVED.exec(name)?.[0] ?? null;
}

function readable(text: string): string {
  return text.replace(/^_|[^\w@:-]/g, '-');
}

/** Half of a surrogate pair has no UTF-8, so two texts with one could have the same digest. */
function isText(value: unknown): value is string {
  return typeof value === 'string' && value !== '' && !/\p{Cs}/u.test(value);
}

/** The name of a subject that is no agentId. Revocations are stored under it, so its form must never change. */
export function derivedNameOf(subject: string): string {
  return readable(subject.slice(0, 40)) + suffixOf(subject);
}

/** The pods of a deployment differ only at the end of their names. So a text that is cut gets a digest of its own. */
function textOfClaim(value: string): string {
  const text = readable(value);
  return text.length <= MAX_TEXT ? text : `${text.slice(0, MAX_TEXT - 9)}-${digestOf(value).slice(0, 8)}`;
}

function nameOfSubject(subject: string): string {
  return agentIdProblem(subject) === null && !DERIVED.test(subject) ? subject : derivedNameOf(subject);
}

function claimedName(claims: JWTPayload, { agentNameClaim }: Naming): string | undefined {
  const text = agentNameClaim?.map((path) => claimAt(claims, path)).find(isText);
  return text && textOfClaim(text) + suffixOf(claims.sub!);
}

/**
 * The owner of the ids, conversations, schedules and budgets that an agent names, if nobody has chosen the agent's own
 * name. Otherwise a restart, or the next pod, would not find them. It is the subject, or else the sender of HTTP requests.
 */
export function ownerFor(name: string, claims?: JWTPayload, naming: Naming = {}): string | undefined {
  if (!isText(claims?.sub)) return isGeneratedName(name) ? HTTP_SENDER : undefined;
  const owner = nameOfSubject(claims.sub);
  return name !== owner && (isGeneratedName(name) || name === claimedName(claims, naming))
    ? owner
    : undefined;
}

/**
 * The owner of an unnamed publisher's message ids. A mailbox knows only the publisher's generated name, so the
 * digest in it stands for the subject.
 */
export function ownerOfMessageIds(name: string): string {
  return suffixIn(name) ?? (isGeneratedName(name) ? HTTP_SENDER : name);
}

/**
 * The digest under which an owner's shared states are stored. A task's record may have no owner, but only the generated
 * name of its asker. So a generated name gives the same digest as its owner. `followsFromName` says when that holds.
 */
export function holderOf(name: string): string {
  return isGeneratedName(name) ? (suffixIn(name) ?? suffixOf(HTTP_SENDER)) : suffixOf(name);
}

/** Whether `holderOf` gives the same for an agent's name and for its owner. */
export function followsFromName(name: string, owner: string): boolean {
  return isGeneratedName(name) && !DERIVED.test(owner);
}

/**
 * The name of a token's holder. `agentId` is the name that it asks for, and null over HTTP.
 * Throws UNAUTHORIZED if the token may not take that name.
 */
export function nameOf(claims: JWTPayload, agentId: string | null, naming: Naming): string {
  const { sub } = claims;
  // All such tokens would share their tasks, and no revocation could end one.
  if (!isText(sub))
    throw new FlowbusError('UNAUTHORIZED', 'the token names nobody: its sub must be text that is not empty');
  const suffix = suffixOf(sub);
  const claimed = claimedName(claims, naming);
  const usual = claimed ?? nameOfSubject(sub);
  if (agentId === null || agentId === usual) return usual;
  if (!naming.manyAgents) throw offerOf([usual]);
  if (agentId.endsWith(suffix)) return agentId;
  if (Buffer.byteLength(agentId) > MAX_TEXT)
    throw offerOf([usual], `a name of your choice may have ${MAX_TEXT} bytes`);
  // A client without an agentId takes the first name. Replicas must not all take their common one.
  const isShared = claimed === undefined && (naming.fromProvider || usual !== sub);
  throw offerOf(isShared ? [agentId + suffix] : [usual, agentId + suffix]);
}

/** Whether the token's holder may use the tasks of `owner`. That is a name which no other subject can take. */
export function mayOwn({ subject }: { readonly subject?: string }, owner: string): boolean {
  if (agentIdProblem(owner) !== null) return false;
  if (DERIVED.test(owner)) return subject !== undefined && owner.endsWith(suffixOf(subject));
  return subject === undefined || owner === subject;
}
