/** Packs and unpacks payloads with the platform's deflate, in the zlib format. */
import { FlowbusError } from '../../errors.js';
import { Semaphore } from '../../queues/semaphore.js';

/** Deflate shrinks bytes to a thousandth at most. So one slice unpacks to no more than about 4 MiB. */
const SLICE = 4096;

/** The process packs this many payloads at a time, because each takes 256 KiB besides its bytes. */
const packing = new Semaphore(16);

export function pack(bytes: Uint8Array): Promise<Uint8Array> {
  return packing.run(async () => {
    const { readable, writable } = new CompressionStream('deflate');
    const writer = writable.getWriter();
    // The reader gets any error too.
    Promise.all([writer.write(bytes as BufferSource), writer.close()]).catch(() => undefined);
    const reader = readable.getReader();
    const chunks: Uint8Array[] = [];
    for (let read = await reader.read(); !read.done; read = await reader.read()) chunks.push(read.value);
    return joined(chunks);
  });
}

export function joined(chunks: readonly Uint8Array[]): Uint8Array {
  const bytes = new Uint8Array(chunks.reduce((size, { length }) => size + length, 0));
  let at = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, at);
    at += chunk.length;
  }
  return bytes;
}

/** Rejects with PAYLOAD_TOO_LARGE as soon as more than `size` bytes come out. Any other fault is BAD_PACKING. */
export async function unpack(packed: Uint8Array, size: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(size);
  const reader = slicesOf(packed).pipeThrough(new DecompressionStream('deflate')).getReader();
  const damaged = (cause: unknown): never => {
    throw new FlowbusError('BAD_PACKING', 'The packed payload is damaged.', { cause });
  };
  let at = 0;
  for (;;) {
    const { value } = await reader.read().catch(damaged);
    if (value === undefined) break;
    if (at + value.length > size) {
      reader.cancel().catch(() => undefined);
      throw new FlowbusError('PAYLOAD_TOO_LARGE', `The payload unpacks to more than its ${size} bytes.`);
    }
    bytes.set(value, at);
    at += value.length;
  }
  if (at < size) throw new FlowbusError('BAD_PACKING', `The payload unpacks to ${at} bytes, not to ${size}.`);
  return bytes;
}

function slicesOf(bytes: Uint8Array): ReadableStream<BufferSource> {
  let at = 0;
  return new ReadableStream({
    pull(controller) {
      if (at >= bytes.length) controller.close();
      else controller.enqueue(bytes.subarray(at, at + SLICE) as BufferSource);
      at += SLICE;
    },
  });
}
