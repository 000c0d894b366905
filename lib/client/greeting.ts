/** What a hello says, how many patterns fit into one, and what is said behind its welcome. */
import type { FlowbusError } from '../errors.js';
import { type Hello, type Resume, WHEN_SLOW, type WhenSlow } from '../wire/control.js';
import { utf8Size } from '../wire/text.js';
import type { Calls } from './calls.js';
import type { Settings } from './options.js';

/** Patterns in one control frame, at most; the protocol allows 1024. */
const MAX_PATTERNS = 1000;

/** Bytes of patterns in one control frame, at most. */
const MAX_PATTERN_BYTES = 16 * 1024;
/** Bytes of a control frame beside its patterns, unless it is a hello. */
const MARGIN = 256;

/** The patterns in order, in groups that fit into `room` bytes each, in Avro and in JSON. */
export function groupPatterns(patterns: readonly string[], room: number = MAX_PATTERN_BYTES): string[][] {
  const most = Math.min(room - MARGIN, MAX_PATTERN_BYTES);
  const groups: string[][] = [];
  let group: string[] = [];
  let bytes = 0;
  for (const pattern of patterns) {
    const size = utf8Size(JSON.stringify(pattern)) + 1;
    if (group.length === MAX_PATTERNS || bytes + size > most) {
      groups.push(group);
      group = [];
      bytes = 0;
    }
    group.push(pattern);
    bytes += size;
  }
  if (group.length > 0) groups.push(group);
  return groups;
}

/** A hello with as many of `patterns` as fit into `maxPayload`. */
export function makeHello(
  settings: Settings,
  patterns: string[],
  resume: Resume | null,
  token: string | null,
  maxPayload: number,
): Hello {
  const hello: Hello = {
    agentId: settings.agentId,
    agentType: settings.agentType,
    capabilities: settings.capabilities,
    subscriptions: [],
    priority: settings.lane,
    heartbeatInterval: settings.heartbeatInterval,
    metadata: settings.metadata,
    token,
    resume,
  };
  hello.subscriptions = groupPatterns(patterns, maxPayload - utf8Size(JSON.stringify(hello)))[0] ?? [];
  return hello;
}

/**
 * Behind a welcome: says again what was asked for and, in a new session, the patterns that the hello had no room for. `greeted`: those that
 * it had; null: the session goes on, with all of them. The next hello says again what fails with its connection.
 */
export function restorePatterns(
  calls: Calls,
  patternsOf: (whenSlow: WhenSlow) => readonly string[],
  greeted: Set<string> | null,
  maxPayload: number,
  report: (error: FlowbusError) => void,
): void {
  const said = calls.reconnected(greeted);
  if (greeted === null) return;
  for (const whenSlow of WHEN_SLOW) {
    // The hello cannot say `whenSlow`.
    const known = whenSlow === 'hold' ? greeted : said;
    const rest = patternsOf(whenSlow).filter((pattern) => !known.has(pattern));
    for (const patterns of groupPatterns(rest, maxPayload)) {
      if (whenSlow === 'hold') calls.open('subscribe', { patterns }).catch(report);
      else calls.open('subscribeAs', { patterns, whenSlow }).catch(report);
    }
  }
}
