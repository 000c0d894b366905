/** Many mailboxes are told to others a few at a time. */
import { LONG_STEP, type Steps } from '../../lib/chores.js';

const PIECE = 64;

/** Calls `use` once in each step. A piece is read from `items` in the step that uses it, so it is up to date. The last piece may be empty. */
export function* inPieces<T>(items: Iterable<T>, use: (piece: T[]) => void): Steps {
  let piece: T[] = [];
  for (const item of items) {
    if (piece.push(item) < PIECE) continue;
    use(piece);
    piece = [];
    yield LONG_STEP;
  }
  use(piece);
}
