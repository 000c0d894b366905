/**
 * Reaches into the parser of `ws`. The package has no public way to read lent bytes, or to stop in the middle
 * of a message and go on in another process. A test fails if the parser's fields change.
 */
import type { WebSocket } from 'ws';
import { isLent, isStashed, owned, stash } from '../../base/runtime/read-buffer.js';

export const PARSER_FIELDS = [
  '_state',
  '_buffers',
  '_bufferedBytes',
  '_fin',
  '_opcode',
  '_masked',
  '_mask',
  '_payloadLength',
  '_totalPayloadLength',
  '_messageLength',
  '_fragmented',
  '_fragments',
  '_numFragments',
] as const;

export type ParserState = Record<(typeof PARSER_FIELDS)[number], unknown>;

/** The parser's `_state` while it waits for the first byte of a frame. */
const AWAITS_FRAME = 0;

interface WithParser {
  readonly _receiver: ParserState & {
    _buffers: Buffer[];
    _bufferedBytes: number;
    /** Newer versions of `ws` keep this many consumed buffers at the front, until the read is parsed. */
    _headIndex?: number;
    _fragments: Buffer[];
    _mask: Buffer | undefined;
  };
}

export function parserStateOf(ws: WebSocket): ParserState {
  const { _receiver: parser } = ws as unknown as WithParser;
  return Object.fromEntries(PARSER_FIELDS.map((name) => [name, parser[name]])) as ParserState;
}

export function restoreParser(ws: WebSocket, state: ParserState): void {
  Object.assign((ws as unknown as WithParser)._receiver, state);
}

/** Whether the parser holds no part of a message. */
export function isBetweenMessages(ws: WebSocket): boolean {
  const { _receiver: parser } = ws as unknown as WithParser;
  return parser._state === AWAITS_FRAME && parser._bufferedBytes === 0 && parser._fragmented === 0;
}

/** Replaces the lent bytes of an unfinished message with copies. */
export function keepUnparsed(ws: WebSocket): void {
  const { _receiver: parser } = ws as unknown as WithParser;
  const { _buffers: pieces } = parser;
  if (pieces.length === 1 && isLent(pieces[0])) pieces[0] = stash(pieces[0]);
  else keepNewest(pieces);
  keepNewest(parser._fragments);
  if (parser._mask !== undefined) parser._mask = owned(parser._mask);
}

/** Removes the start of a message that `keepUnparsed` has stashed. */
export function takeStashed(ws: WebSocket): Buffer | null {
  const { _receiver: parser } = ws as unknown as WithParser;
  if (parser._buffers.length !== 1 || !isStashed(parser._buffers[0])) return null;
  parser._bufferedBytes = 0;
  return parser._buffers.pop()!;
}

/** Only the pieces of the last read can be lent, and they are at the end. */
function keepNewest(pieces: Buffer[]): void {
  for (let i = pieces.length - 1; i >= 0 && isLent(pieces[i]); i--) pieces[i] = Buffer.from(pieces[i]);
}

/** Removes the bytes that `ws` has read behind the message that it is emitting. */
export function takeUnparsed(ws: WebSocket): Buffer[] {
  const { _receiver: parser } = ws as unknown as WithParser;
  parser._bufferedBytes = 0;
  return parser._buffers.splice(parser._headIndex ?? 0);
}
