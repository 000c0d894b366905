/** Reads a payload in parts for an HTTP or JSON client, and unpacks it on the way. */
import { pipeline, Readable } from 'node:stream';
import { createInflate } from 'node:zlib';
import { FlowbusError } from '../../lib/errors.js';
import { isTroubleOfNode, sleep } from '../../lib/repeating.js';
import { partSizeOf } from '../../lib/wire/payload-calls.js';
import type { PayloadInfo } from '../../lib/wire/stand-in.js';
import type { Part } from '../control/queries/payloads.js';
import type { PayloadClient } from '../payloads/payloads.js';
import type { ConnectionContext } from './context.js';

/** Parts that are asked for before the client has room for them. They hide the way to another shard or node. */
const PARTS_AHEAD = 4;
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
  const read = async (offset: number): Promise<Part> => {
    for (let attempt = 1; ; attempt++) {
      try {
        // Parts of this shard come at once. Without turns, a fast client would stop the shard for its whole payload.
        return await context.share.run(async () => {
          const part = await context.payloads.read(client, address, offset, partSize);
          // The bytes are only lent.
          return { ...part, data: Buffer.from(part.data) };
        });
      } catch (error) {
        if (!isTroubleOfNode(error) || attempt === ATTEMPTS) throw error;
        await sleep(PAUSE, { ref: false });
      }
    }
  };
  const first = await read(0);
  const { info } = first;
  const parts = partsOf(first, read, partSize);
  return { info, pieces: piecesOf(info.isPacked ? unpacked(parts, partSize) : parts, info.size, partSize) };
}

async function* partsOf(first: Part, read: (offset: number) => Promise<Part>, partSize: number) {
  const ahead = [Promise.resolve(first)];
  for (let offset = partSize; ahead.length > 0;) {
    const { data } = await ahead.shift()!;
    for (; ahead.length < PARTS_AHEAD && offset < first.info.length; offset += partSize) {
      const part = read(offset);
      // The download may end before this part has its turn.
      part.catch(() => {});
      ahead.push(part);
    }
    yield data;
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
