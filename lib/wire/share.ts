/** The calls that make and withdraw links to a task. See docs/guides/sharing.md. Browsers load this file. */
import { FlowbusError } from '../errors.js';
import { MAX_DIGEST } from './content.js';
import type { Fields } from './fields.js';
import { MAX_TASK_ID, type Parent } from './task.js';
import { parentFrom, taskNameFrom } from './task-parser.js';

const DEFAULT_TTL = 7 * 86_400_000;
const MAX_TTL = 30 * 86_400_000;

export interface SharedTask {
  readonly task: string;
  /** Keeps an old handle from sharing a later task with the same id. */
  readonly createdAt?: number | undefined;
  readonly parent?: Parent | undefined;
}

export interface ShareCall extends SharedTask {
  readonly call: 'share';
  /** The client draws it, so that a repeat gives the same link although the broker keeps only a hash. */
  readonly secret: string;
  readonly answer: boolean;
  readonly ttl: number;
  /** That of the one question that the link may answer. */
  readonly digest?: number | undefined;
  /** A handler names its attempt, and the step in which it makes the link. */
  readonly run?: string | undefined;
  readonly step?: string | undefined;
}

export interface UnshareCall extends SharedTask {
  readonly call: 'unshare';
  /** A URL or its path. Without it, all links of the task end. */
  readonly link?: string | undefined;
}

export interface ShareAnswer {
  readonly path: string;
  readonly expiresAt: number;
}

/** The end of a link: its secret, and its mailbox in base64url. */
export const LINK_KEY = /(?:^|\/)([0-9a-f]{32})([\w-]{1,700})$/;

export function shareCallFrom(f: Fields): ShareCall {
  const secret = f.any('secret');
  if (typeof secret !== 'string' || !/^[0-9a-f]{32}$/.test(secret))
    f.refuse('secret', '32 random hexadecimal digits in lower case');
  const ttl = f.integer('ttl', 1, MAX_TTL, DEFAULT_TTL);
  const digest = f.integerOrNull('digest', 0, MAX_DIGEST) ?? undefined;
  const [run, step] = ['run', 'step'].map((name) => f.textOrNull(name, 1, MAX_TASK_ID) ?? undefined);
  const answer = f.boolean('answer', digest !== undefined);
  return { call: 'share', ...taskFrom(f), secret, answer, ttl, digest, run, step };
}

export function unshareCallFrom(f: Fields): UnshareCall {
  const link = f.textOrNull('link', 1, 2048) ?? undefined;
  if (link !== undefined && !LINK_KEY.test(link)) f.refuse('link', 'a URL that share has returned');
  return { call: 'unshare', ...taskFrom(f), link };
}

function taskFrom(f: Fields): SharedTask {
  const createdAt = f.integerOrNull('createdAt', 0, Number.MAX_SAFE_INTEGER) ?? undefined;
  return { task: taskNameFrom(f), createdAt, parent: parentFrom(f) };
}

export function unclearLink(why: string): FlowbusError {
  return new FlowbusError(
    'BAD_OPTION',
    `${why}, so it could answer the wrong one. Give each link its question, as in share({ question }), and let the questions differ.`,
  );
}

export function encryptedRefusal(): FlowbusError {
  return new FlowbusError(
    'FORBIDDEN',
    'An encrypted task cannot be shared, because a link has no key. Serve it from a program that has the key.',
  );
}
