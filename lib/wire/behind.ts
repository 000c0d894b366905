/** The `behind` frame. See "Handlers that are behind" in docs/implementers/protocol.md. */
import { MAX_TOPIC_BYTES, patternProblem } from '../topics/topic.js';
import type { Fields } from './fields.js';

/** The most patterns in one frame. They fit into the smallest `maxPayload`. */
export const MAX_BEHIND = 16;

export interface Behind {
  /** The patterns whose handlers are behind. They replace those of the last frame. */
  readonly patterns: readonly string[];
  /** Messages on other topics may be sent until the connection has got this many bytes in total. */
  readonly limit: number;
}

/** Throws BAD_CONTROL. */
export function behindFrom(f: Fields): Behind {
  const patterns = f.texts('patterns', MAX_BEHIND, 1, MAX_TOPIC_BYTES);
  if (patterns.some((pattern) => patternProblem(pattern) !== null)) f.refuse('patterns', 'valid patterns');
  return { patterns, limit: f.integer('limit', 0, Number.MAX_SAFE_INTEGER) };
}
