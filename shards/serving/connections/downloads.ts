/** Reads a payload in parts for an HTTP or JSON client, and unpacks it on the way. */
import { pipeline, Readable } from 'node:stream';
import { createInflate } from 'node:zlib';
import { FlowbusError } from '../../../lib/errors.js';
import { isTroubleOfNode, sleep } from '../../../lib/repeating.js';
import { partSizeOf } from '../../../lib/wire/payload-calls.js';
import type { PayloadInfo } from '../../../lib/wire/stand-in.js';
import type { Part } from '../../live/control/queries/payloads.js';
import type { PayloadClient } from '../../stored/payloads/payloads.js';
import type { ConnectionContext } from './context.js';

/** The parts of one read. The next read begins before the client has room, which hides the way to another node. */
const PARTS_AT_ONCE = 3;
/** A download cannot resume, so it waits for a busy shard or a mailbox that is away: this often, for this long (ms). */
const ATTEMPTS = 32;
const PAUSE = 250;

interface Piece {
  readonly data: Uint8Array;
  /** Comes only once the whole payload has proved sound. */
  readonly isLast: boolean;
}

interface Download {
  readonly info: PayloadInfo;
  /** Reads on only as the pieces are taken. Throws like `openDownload`, BAD_PACKING or PAYLOAD_TOO_LARGE. */
  readonly pieces: AsyncIterable<Piece>;
}

/** Rejects with FORBIDDEN_TOPIC, PAYLOAD_GONE, MAILBOX_UNAVAILABLE or OVERLOADED. */
export async function openDownload(
  context: ConnectionContext,
  client: PayloadClient,
  address: string,
): Promise<Download> {
  const partSize = partSizeOf(context.maxPayload);
  const read = async (offset: number, length: number): Promise<Part[]> => {
    for (let attempt = 1; ; attempt++) {
      const parts: Part[] = [];
      // The bytes are only lent.
      const keep = (part: Part): void => void parts.push({ ...part, data: Buffer.from(part.data) });
      try {
        // Parts of this shard come at once. Without turns, a fast client would stop the shard for its whole payload.
        await context.scheduler.run(() => context.payloads.read(client, address, offset, length, keep));
        return parts;
      } catch (error) {
        if (!isTroubleOfNode(error) || attempt === ATTEMPTS) throw error;
        await sleep(PAUSE, { ref: false });
      }
    }
  };
  const span = PARTS_AT_ONCE * partSize;
  const first = await read(0, span);
  const [{ info }] = first;
  const parts = partsOf(first, span, (offset) => read(offset, Math.min(span, info.length - offset)));
  return { info, pieces: piecesOf(info.isPacked ? unpacked(parts, partSize) : parts, info.size, partSize) };
}

async function* partsOf(first: Part[], span: number, read: (offset: number) => Promise<Part[]>) {
  for (let parts: Part[] | null = first, offset = span; parts !== null; offset += span) {
    const next: Promise<Part[]> | null = offset < first[0].info.length ? read(offset) : null;
    // The download may end before these parts have their turn.
    next?.catch(() => {});
    for (const { data } of parts) yield data;
    parts = await next;
  }
}

async function* unpacked(parts: AsyncIterable<Uint8Array>, chunkSize: number): AsyncGenerator<Uint8Array> {
  try {
    yield* pipeline(Readable.from(parts, { objectMode: false }), createInflate({ chunkSize }), () => {});
  } catch (error) {
    throw error instanceof FlowbusError ? error : new FlowbusError('BAD_PACKING');
  }
}

async function* piecesOf(
  chunks: AsyncIterable<Uint8Array>,
  size: number,
  most: number,
): AsyncGenerator<Piece> {
  let left = size;
  let last: Uint8Array | null = null;
  for await (const chunk of chunks) {
    if (chunk.length > left)
      throw new FlowbusError('PAYLOAD_TOO_LARGE', `The payload unpacks to more than its ${size} bytes.`);
    for (let at = 0; at < chunk.length; at += most) {
      const data = chunk.subarray(at, at + most);
      left -= data.length;
      if (left === 0) last = data;
      else yield { data, isLast: false };
    }
  }
  if (last === null) throw new FlowbusError('BAD_PACKING');
  yield { data: last, isLast: true };
}
