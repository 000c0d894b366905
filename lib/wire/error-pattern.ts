/** Groups the errors of tasks that differ only in ids and numbers. Browsers load this file. */

/** The filter `error` with this prefix matches whole messages by their pattern. */
export const LIKE = 'like:';

/** The archive stores patterns, so a change here hides older failures from their group. */
export function patternOf(message: string): string {
  if (isEncryptedError(message)) return 'encrypted:#';
  return message
    .toLowerCase()
    .replace(/^(replay_diverged: encrypted:).*/, '$1#')
    .replace(/[\w-]+/g, (word) => (isIdOrNumber(word) ? '#' : word))
    .replace(/#([.,:]#)+/g, '#')
    .replace(/\s+/g, ' ')
    .trim();
}

export function isEncryptedError(message: string): boolean {
  return /^\s*encrypted:\S/i.test(message);
}

/** A random id may happen to have no digit. */
function isIdOrNumber(word: string): boolean {
  return /\d|^[a-f]{8,}$|[a-z]{20}$/.test(word) && !/^[a-z]+(error|exception)$/.test(word);
}

/** Undefined if the filter searches for words. */
export function patternIn(filter: string | undefined): string | undefined {
  return filter?.startsWith(LIKE) ? patternOf(filter.slice(LIKE.length)) : undefined;
}
