/** Sets of topics and of names, each given by a list of patterns. A pattern with `!` denies, and wins. */
import { AGENT_PREFIX, isAddress, isReserved, matches, patternsOverlap } from '../topics/topic.js';
import { suffixIn, suffixOf } from './names.js';

/** In a pattern, this text stands for the name of the agent. */
export const OWN_NAME = `\${agentId}`;

export function isDenial(pattern: string): boolean {
  return pattern.startsWith('!');
}

/** Splits a list into the patterns that allow and those that deny, and fills in the agent's name. */
function split(list: readonly string[], agentId: string): { allowed: string[]; denied: string[] } {
  // The name is filled in last, because it may begin with "!".
  const filled = (pattern: string): string => pattern.replaceAll(OWN_NAME, () => agentId);
  return {
    allowed: list.filter((one) => !isDenial(one)).map(filled),
    denied: list.filter(isDenial).map((one) => filled(one.slice(1))),
  };
}

/** Whether `name` fits a pattern in which each `*` stands for any text. */
export function fitsName(pattern: string, name: string): boolean {
  if (!pattern.includes('*')) return pattern === name;
  const parts = pattern.split('*');
  const first = parts.shift()!;
  const last = parts.pop()!;
  if (!name.startsWith(first)) return false;
  let at = first.length;
  for (const part of parts) {
    at = name.indexOf(part, at);
    if (at < 0) return false;
    at += part.length;
  }
  return name.length - at >= last.length && name.endsWith(last);
}

abstract class PatternSet {
  protected readonly allowed: readonly string[];
  protected readonly denied: readonly string[];

  constructor(list: readonly string[], agentId: string) {
    ({ allowed: this.allowed, denied: this.denied } = split(list, agentId));
  }

  protected abstract fits(pattern: string, text: string): boolean;

  has(text: string): boolean {
    return this.allowed.some((pattern) => this.fits(pattern, text)) && !this.denies(text);
  }

  denies(text: string): boolean {
    return this.denied.some((pattern) => this.fits(pattern, text));
  }

  /** The patterns as they were given, with the agent's name filled in. Empty if nothing is allowed. */
  get patterns(): string[] {
    return this.allowed.length === 0 ? [] : [...this.allowed, ...this.denied.map((one) => `!${one}`)];
  }
}

/** Groups, capabilities or quotas. */
export class NameSet extends PatternSet {
  protected fits(pattern: string, name: string): boolean {
    return fitsName(pattern, name);
  }
}

type Test = (text: string) => boolean;

function subjectOf(name: string): string {
  return suffixIn(name) ?? suffixOf(name);
}

/**
 * Denying one name of a subject denies its other names too. Otherwise the agent would only have to take another.
 * Returns the test for that. In `denied` and in the tested text, the name of an agent follows `prefix`.
 */
function denialBySubject(denied: readonly string[], prefix = ''): Test {
  const subjectIn = (text: string): string => subjectOf(text.slice(prefix.length));
  const subjects = new Set(
    denied.filter((one) => one.startsWith(prefix) && !one.includes('*')).map(subjectIn),
  );
  return (text) => subjects.size > 0 && text.startsWith(prefix) && subjects.has(subjectIn(text));
}

export class AgentSet extends NameSet {
  #deniesSubject: Test | undefined;

  override denies(name: string): boolean {
    this.#deniesSubject ??= denialBySubject(this.denied);
    return super.denies(name) || this.#deniesSubject(name);
  }
}

/** Topics. In the address of an agent or a capability, `*` works as in a name: `_agent.worker-*`. */
export class TopicSet extends PatternSet {
  #deniesSubject: Test | undefined;

  override denies(topic: string): boolean {
    this.#deniesSubject ??= denialBySubject(this.denied, AGENT_PREFIX);
    return super.denies(topic) || this.#deniesSubject(topic);
  }

  protected fits(pattern: string, topic: string): boolean {
    return isAddress(pattern) ? fitsName(pattern, topic) : matches(pattern, topic);
  }

  /** Whether the set has every topic that the valid `pattern` matches. */
  covers(pattern: string): boolean {
    if (!pattern.includes('*')) return this.has(pattern);
    const overlaps = (other: string): boolean => !isReserved(other) && mayOverlap(other, pattern);
    return (
      !this.denied.some((other) => overlaps(other) && patternsOverlap(other, pattern)) &&
      isCovered(pattern, this.allowed.filter(overlaps))
    );
  }
}

/** A quick test that sorts out most patterns: the texts before their first wildcards differ. */
function mayOverlap(a: string, b: string): boolean {
  for (let i = 0; i < a.length && i < b.length && a[i] !== '*' && b[i] !== '*'; i++)
    if (a[i] !== b[i]) return false;
  return true;
}

/** A level that no pattern spells out. If the patterns accept it, they accept any level in its place. */
const UNKNOWN_LEVEL = '';

/** For each pattern, the positions that it may have reached. Bit `i` means that level `i` comes next. */
type Positions = readonly number[];

/**
 * Whether every topic of `pattern` matches one of `others`. Several of them may be needed together: `a` and
 * `a.*.**` cover `a.**`. So all of them read the levels of `pattern` side by side.
 */
function isCovered(pattern: string, others: readonly string[]): boolean {
  const lists = others.map((other) => other.split('.'));
  const read = (positions: Positions, level: string): Positions =>
    positions.map((bits, index) => advance(lists[index], bits, level));
  let cases: Positions[] = [lists.map((levels) => skipEmpty(levels, 1))];
  const asked = pattern.split('.');
  // No topic is empty, so `**` alone takes at least one level.
  if (!asked.some((level) => level !== '**')) asked.unshift('*');
  for (const level of asked) {
    if (level !== '**') cases = cases.map((one) => read(one, level === '*' ? UNKNOWN_LEVEL : level));
    else {
      // `**` stands for any number of levels. Add one at a time until no new case appears.
      const seen = new Map(cases.map((one) => [one.join(), one]));
      for (const one of seen.values()) {
        const next = read(one, UNKNOWN_LEVEL);
        seen.set(next.join(), next);
      }
      cases = [...seen.values()];
    }
  }
  return cases.every((one) => one.some((bits, index) => (bits >> lists[index].length) & 1));
}

function advance(levels: readonly string[], bits: number, level: string): number {
  let next = 0;
  for (let i = 0; i < levels.length; i++) {
    if (((bits >> i) & 1) === 0) continue;
    if (levels[i] === '**') next |= 1 << i;
    else if (levels[i] === '*' || levels[i] === level) next |= 2 << i;
  }
  return skipEmpty(levels, next);
}

/** Adds the positions behind each `**` that was reached, because it may match no level at all. */
function skipEmpty(levels: readonly string[], bits: number): number {
  let all = bits;
  for (let i = 0; i < levels.length; i++) if (levels[i] === '**' && (all >> i) & 1) all |= 2 << i;
  return all;
}
