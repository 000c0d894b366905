/** A node before 0.4.0 sends and expects queries as JSON with payloads in base64, cut into `survey` messages. */
import { fromBase64, toBase64 } from '../../lib/wire/text.js';
import type { NodeQuery } from '../control/query.js';
import { mapPayload } from '../control/query-payload.js';
import type { NodeMessage } from './node-messages.js';

/** UTF-16 units per piece. At three bytes each, a piece fits into the smallest `maxPayload`. */
const PIECE = 5000;

export type Survey = NodeMessage & { t: 'survey' };

export function* surveysOf({ slot, ref, ask, answer }: NodeQuery): Generator<Survey> {
  const query = mapPayload({ ask, answer }, (bytes) => toBase64(bytes as Uint8Array));
  const text = JSON.stringify(
    query,
    answer?.op === 'work' || answer?.op === 'task-waits' ? withOlderReasons : undefined,
  );
  for (let at = 0; at < text.length; at += PIECE)
    yield { t: 'survey', slot, ref, piece: text.slice(at, at + PIECE), last: at + PIECE >= text.length };
}

/** An older node would refuse the reason `room` for a task's wait. */
function withOlderReasons(key: string, value: unknown): unknown {
  return key === 'reason' && value === 'room' ? 'pause' : value;
}

/** `text` joins the pieces. Throws if it is no JSON, and checks nothing else. */
export function queryOfSurvey({ slot, ref }: Survey, text: string): unknown {
  const query = { ...JSON.parse(text), slot, ref };
  return mapPayload(query, (base64) => (typeof base64 === 'string' ? fromBase64(base64) : null));
}
