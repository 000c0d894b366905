/**
 * Parses the query strings of the HTTP API. Unknown parameters are refused, so that a typo cannot widen a
 * query. In lists and filters, an empty value is the same as a missing one. Bad input throws BAD_OPTION, unless
 * a function says otherwise.
 */
import { LETTER_KINDS, type LetterChoice, type LetterFilter } from '../../../../lib/dead-letter.js';
import { FlowbusError } from '../../../../lib/errors.js';
import { MAILBOX_KINDS } from '../../../../lib/mailbox.js';
import { type Question, questionOf } from '../../../../lib/security/explain.js';
import { patternProblem } from '../../../../lib/topics/topic.js';
import { MAX_CAPABILITIES, WHEN_SLOW, type WhenSlow } from '../../../../lib/wire/control.js';
import type { Filter } from '../../../../lib/wire/directory-frames.js';
import { MAX_LAST } from '../../../../lib/wire/past.js';

/** The most patterns of one event stream. */
const MAX_PATTERNS = 64;
/** The most records of one page. */
const MAX_RECORDS = 500;
const DEFAULT_RECORDS = 100;
const MAX_NAME = 255;

export const ACCESS_TOKEN = 'access_token';
const STREAM_PARAMETERS = ['pattern', 'replay', 'since', 'whenSlow', 'lastEventId', ACCESS_TOKEN];
const LETTER_FILTERS = ['mailbox', 'kind', 'topic', 'since'];

// All routes

/** `URLSearchParams` alone cannot tell `?mine` from the empty field of a form, `?mine=`. */
export class QueryString extends URLSearchParams {
  readonly #search: string;

  constructor(search: string) {
    super(search);
    this.#search = search;
  }

  isBare(name: string): boolean {
    return this.#search.split('&').includes(name);
  }
}

/** Refuses a query string that is not UTF-8. Lenient decoding could turn two different ids into one. */
export function checkEncoding(search: string): void {
  try {
    decodeURIComponent(search);
  } catch {
    throw new FlowbusError('BAD_OPTION', 'The parameters are not percent-encoded UTF-8.');
  }
}

/** Decodes the name at the end of a path. */
export function fromPath(encoded: string): string {
  try {
    return decodeURIComponent(encoded);
  } catch {
    throw new FlowbusError('BAD_OPTION', 'The name in the path is not percent-encoded UTF-8.');
  }
}

/** Refuses a parameter that is repeated, or is not one of `names`. It skips `lists`, which may be repeated. */
export function checkNames(query: URLSearchParams, names: readonly string[], ...lists: string[]): void {
  for (const name of query.keys()) {
    if (lists.includes(name)) continue;
    if (!names.includes(name)) throw unknownParameter(name);
    if (query.getAll(name).length > 1) throw badParameter(name, 'may appear only once');
  }
}

function unknownParameter(name: string): FlowbusError {
  const details = { unknownParameter: name.slice(0, 64) };
  return new FlowbusError('BAD_OPTION', badParameter(name, 'is unknown').message, { details });
}

export function badParameter(name: string, problem: string): FlowbusError {
  return new FlowbusError('BAD_OPTION', `The parameter "${name}" ${problem}.`);
}

export function checkPattern(pattern: string): void {
  const problem = patternProblem(pattern);
  if (problem !== null) throw new FlowbusError('BAD_PATTERN', `${problem}.`);
}

export function textOf(query: URLSearchParams, name: string): string | null {
  return query.get(name) || null;
}

export function flagOf(query: URLSearchParams, name: string): boolean | null {
  const text = textOf(query, name);
  if (query instanceof QueryString && query.isBare(name))
    throw badParameter(name, `needs a value, as in ${name}=true`);
  if (text === null) return null;
  if (text !== 'true' && text !== 'false') throw badParameter(name, 'must be true or false');
  return text === 'true';
}

/** Whether a switch of a removal is given. Its only valid value is `true`. */
export function isConfirmed(query: URLSearchParams, name: string): boolean {
  const text = query.get(name);
  if (text !== null && text !== 'true') throw badParameter(name, 'must be true');
  return text !== null;
}

function kindOf<Kind extends string>(query: URLSearchParams, kinds: readonly Kind[]): Kind | null {
  const text = textOf(query, 'kind');
  const kind = kinds.find((one) => one === text) ?? null;
  if (kind !== text) throw badParameter('kind', `must be one of ${kinds.join(', ')}`);
  return kind;
}

export function limitOf(query: URLSearchParams): number {
  const text = textOf(query, 'limit');
  if (text === null) return DEFAULT_RECORDS;
  const limit = /^\d{1,4}$/.test(text) ? Number(text) : 0;
  if (limit < 1 || limit > MAX_RECORDS) throw badParameter('limit', `must be 1 to ${MAX_RECORDS}`);
  return limit;
}

// /v1/subscribe

/** Where an event stream begins in the history. Exactly one of `last` and `age` is set. */
export interface StreamStart {
  /** A number of messages back. */
  readonly last: number | null;
  /** A number of milliseconds back. */
  readonly age: number | null;
  /** The id of the last event that the reader has. It overrides `last` and `age`. */
  readonly after: string | null;
}

export interface StreamQuery {
  /** Valid, and without repeats. */
  readonly patterns: readonly string[];
  /** Null for live messages only. */
  readonly start: StreamStart | null;
  readonly whenSlow: WhenSlow;
}

/** `lastEventId` is the header of a client that reconnects. Also throws BAD_PATTERN and LIMIT_REACHED. */
export function streamQueryOf(query: URLSearchParams, lastEventId: string | undefined): StreamQuery {
  for (const name of query.keys()) if (!STREAM_PARAMETERS.includes(name)) throw unknownParameter(name);
  const patterns = [...new Set(query.getAll('pattern'))];
  if (patterns.length === 0) throw new FlowbusError('BAD_PATTERN', 'The parameter "pattern" is missing.');
  if (patterns.length > MAX_PATTERNS)
    throw new FlowbusError('LIMIT_REACHED', `One stream can have ${MAX_PATTERNS} patterns at most.`);
  for (const pattern of patterns) checkPattern(pattern);
  const start = startOf(query, lastEventId);
  return { patterns, start, whenSlow: whenSlowOf(query, start) };
}

function startOf(query: URLSearchParams, lastEventId: string | undefined): StreamStart | null {
  const last = wholeNumber(query, 'replay', MAX_LAST);
  const age = wholeNumber(query, 'since', Number.MAX_SAFE_INTEGER);
  if (last === null && age === null) return null;
  if (last !== null && age !== null)
    throw new FlowbusError('BAD_OPTION', 'A stream begins with replay or with since, not with both.');
  // A browser keeps its URL when it reconnects, so the header is newer than the parameter.
  return { last, age, after: lastEventId || textOf(query, 'lastEventId') };
}

function whenSlowOf(query: URLSearchParams, start: StreamStart | null): WhenSlow {
  const values = query.getAll('whenSlow');
  const whenSlow = WHEN_SLOW.find((one) => one === (values[0] ?? 'hold'));
  if (whenSlow === undefined || values.length > 1)
    throw badParameter('whenSlow', `must appear once, as one of ${WHEN_SLOW.join(', ')}`);
  if (whenSlow !== 'hold' && start !== null)
    throw new FlowbusError(
      'BAD_OPTION',
      'A stream with replay or since skips no messages: leave whenSlow out.',
    );
  return whenSlow;
}

function wholeNumber(query: URLSearchParams, name: string, most: number): number | null {
  const [text, ...more] = query.getAll(name);
  if (text === undefined) return null;
  const number = /^\d{1,16}$/.test(text) ? Number(text) : -1;
  if (more.length > 0 || number < 0 || number > most)
    throw badParameter(name, `must appear once, as a whole number from 0 to ${most}`);
  return number;
}

// /v1/agents

/** `slow` asks for the list of slow agents as well. */
export function agentQueryOf(query: URLSearchParams): { filter: Filter; slow: boolean; limit: number } {
  checkNames(query, ['id', 'type', 'online', 'busy', 'slow', 'cursor', 'limit'], 'capability');
  const [capability = null, ...capabilities] = query.getAll('capability').filter((one) => one !== '');
  if (capabilities.length >= MAX_CAPABILITIES)
    throw badParameter('capability', `may appear ${MAX_CAPABILITIES} times`);
  const busy = flagOf(query, 'busy');
  return {
    filter: {
      kind: 'agents',
      id: textOf(query, 'id'),
      type: textOf(query, 'type'),
      capability,
      capabilities,
      ...(busy !== null && { busy }),
      online: flagOf(query, 'online'),
      cursor: textOf(query, 'cursor'),
    },
    slow: flagOf(query, 'slow') ?? false,
    limit: limitOf(query),
  };
}

// /v1/activity

/** `search` comes back in lower case. */
export function activityQueryOf(query: URLSearchParams): { search: string; limit: number } {
  checkNames(query, ['search', 'limit']);
  return { search: nameOf(query, 'search').toLowerCase(), limit: limitOf(query) };
}

/** A name, or a part of one. Other nodes refuse a query with a much longer text. */
function nameOf(query: URLSearchParams, name: string): string {
  const text = query.get(name) ?? '';
  if (text.length > MAX_NAME) throw badParameter(name, `may have ${MAX_NAME} characters at most`);
  return text;
}

// /v1/can

export function canQueryOf(query: URLSearchParams): Question {
  checkNames(query, ['agent', 'action', 'subject', 'pattern']);
  const word = (name: string): string => query.get(name) ?? '';
  return questionOf(word('agent'), word('action'), word('subject'), textOf(query, 'pattern'));
}

// /v1/dead-letters

interface Paging {
  readonly cursor: string | null;
  readonly limit: number;
}

/** Also throws BAD_PATTERN. */
export function letterQueryOf(query: URLSearchParams): Paging & { filter: LetterFilter } {
  checkNames(query, [...LETTER_FILTERS, 'cursor', 'limit']);
  return { filter: letterFilterOf(query), cursor: textOf(query, 'cursor'), limit: limitOf(query) };
}

/** The letters to replay or purge. A forgotten parameter must not select all, so the choice is explicit. */
export function letterChoiceOf(query: URLSearchParams): LetterChoice {
  checkNames(query, [...LETTER_FILTERS, 'id', 'all', 'cursor']);
  const id = textOf(query, 'id');
  const isFiltered = LETTER_FILTERS.some((name) => query.get(name));
  if ([id !== null, isConfirmed(query, 'all'), isFiltered].filter(Boolean).length !== 1)
    throw new FlowbusError(
      'BAD_OPTION',
      `Choose the dead letters in one way: by id, with all=true, or by any of ${LETTER_FILTERS.join(', ')}.`,
    );
  const cursor = textOf(query, 'cursor');
  if (id === null) return { filter: letterFilterOf(query), cursor };
  if (cursor !== null) throw badParameter('cursor', 'cannot be combined with "id"');
  return { id };
}

function letterFilterOf(query: URLSearchParams): LetterFilter {
  const pattern = textOf(query, 'topic');
  if (pattern !== null) checkPattern(pattern);
  const kind = kindOf(query, LETTER_KINDS);
  const since = textOf(query, 'since');
  if (since !== null && !/^\d{1,15}$/.test(since))
    throw badParameter('since', 'must be milliseconds since the Unix epoch');
  return { mailbox: textOf(query, 'mailbox'), kind, pattern, since: since === null ? null : Number(since) };
}

// /v1/mailboxes

export function mailboxQueryOf(query: URLSearchParams): Paging & { kind: string | null } {
  checkNames(query, ['kind', 'cursor', 'limit']);
  return { kind: kindOf(query, MAILBOX_KINDS), cursor: textOf(query, 'cursor'), limit: limitOf(query) };
}

/** The agent whose jobs are to be released. */
export function releasedAgentOf(query: URLSearchParams): string {
  checkNames(query, ['agent']);
  const agentId = nameOf(query, 'agent');
  if (agentId === '') throw badParameter('agent', 'must name the agent that holds the jobs');
  return agentId;
}

/** Whether a mailbox is to be removed even though it is in use. */
export function forceOf(query: URLSearchParams): boolean {
  checkNames(query, ['force']);
  return isConfirmed(query, 'force');
}
