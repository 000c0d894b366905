/** Finds the small mistake that keeps a pattern from matching a topic. */
import { nearest } from '../../../lib/config/nearest.js';
import type { MissReason } from '../../../lib/topics/route-report.js';
import { isWildcard, matches, wildcardWarning } from '../../../lib/topics/topic.js';

/** `pattern` must not match `topic`. Returns null if no single change would make it match. */
export function missReason(pattern: string, topic: string): MissReason | null {
  const wanted = pattern.split('.');
  const meant = wildcardWarning(pattern)?.instead.split('.');
  // A near miss has at most one name that the topic lacks. This test rules out most patterns cheaply.
  const lower = topic.toLowerCase();
  const isForeign = (level: string): boolean => !isWildcard(level) && !lower.includes(level.toLowerCase());
  if ((meant ?? wanted).filter(isForeign).length > 1) return null;

  const levels = topic.split('.');
  // A pattern of wildcards alone resembles every topic.
  const fits = (changed: readonly string[], to = topic): boolean =>
    !changed.every(isWildcard) && matches(changed.join('.'), to);

  if (matches(pattern.toLowerCase(), lower)) return 'case';
  if (fits(meant ?? wanted.map((level) => (level === '*' ? '**' : level)))) return 'wildcard';

  const isTypo = (level: string, at: number): boolean => {
    const fitsWith = (other: string): boolean =>
      matches(wanted.map((one, i) => (i === at ? other : one)).join('.'), topic);
    return !isWildcard(level) && fitsWith('*') && nearest(level, levels.filter(fitsWith)) !== undefined;
  };
  if (wanted.some(isTypo)) return 'typo';
  if (wanted.some((_, at) => fits(without(wanted, at)))) return 'extra-level';
  if (levels.length > 1 && levels.some((_, at) => fits(wanted, without(levels, at).join('.'))))
    return 'missing-level';
  return null;
}

function without(levels: readonly string[], at: number): string[] {
  return levels.filter((_, i) => i !== at);
}
