/**
 * Finds the closest name for "did you mean". The tables have a few dozen entries, so speed does not matter.
 */
import distance from 'damerau-levenshtein';

/** Longer words are not typos, and computing the distance costs the product of both lengths. */
const MAX_WORD = 64;

/**
 * Returns the candidate closest to `word`, or undefined if all differ in more than a third of its letters.
 * Swapping two neighbouring letters counts as one difference.
 */
export function nearest(word: string, candidates: Iterable<string>): string | undefined {
  if (word.length > MAX_WORD) return undefined;
  const wanted = word.toLowerCase();
  let best: string | undefined;
  let bestDistance = Math.floor(wanted.length / 3) + 1;
  for (const candidate of candidates) {
    // The library allocates the square of the greater length, and a candidate may be a level of a user's topic.
    if (Math.abs(candidate.length - word.length) >= bestDistance) continue;
    const d = distance(wanted, candidate.toLowerCase()).steps;
    if (d < bestDistance) {
      bestDistance = d;
      best = candidate;
    }
  }
  return best;
}
