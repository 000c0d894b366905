import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import * as fc from 'fast-check';
import { WholeFrames } from '../../../../lib/client/transport/whole-frames.js';

const MAX_PAYLOAD = 100_000;

function header(size: number): Buffer {
  if (size < 126) return Buffer.of(0x82, size);
  if (size < 65536) return Buffer.of(0x82, 126, size >>> 8, size & 255);
  const bytes = Buffer.of(0x82, 127, 0, 0, 0, 0, 0, 0, 0, 0);
  bytes.writeBigUInt64BE(BigInt(size), 2);
  return bytes;
}

/** When the socket reads `reads`: the frames that `ws` gets, and the messages that the SDK gets. */
function passedOn(reads: readonly Buffer[], isUpgraded = true): { pushed: Buffer[]; messages: Buffer[] } {
  const pushed: Buffer[] = [];
  const messages: Buffer[] = [];
  const frames = new WholeFrames(MAX_PAYLOAD, (frame, start) => messages.push(frame.subarray(start)));
  frames.isUpgraded = isUpgraded;
  const socket = new Readable({ read() {} }).resume();
  socket.push = (chunk) => pushed.push(chunk) > 0;
  const { buffer, callback } = frames.onread(() => socket);
  for (const read of reads) callback(read.copy(buffer as Buffer), buffer as Buffer);
  return { pushed, messages };
}

describe('WholeFrames', () => {
  it('passes each message on in one buffer, wherever the reads cut the stream', async () => {
    const size = fc.oneof(fc.nat(200), fc.constantFrom(0, 125, 126, 65535, 65536, MAX_PAYLOAD));
    const cut = fc.oneof(fc.integer({ min: 1, max: 12 }), fc.integer({ min: 1, max: 200_000 }));
    await fc.assert(
      fc.property(fc.array(size, { maxLength: 6 }), fc.array(cut, { maxLength: 30 }), (sizes, cuts) => {
        const messages = sizes.map((size, i) => Buffer.alloc(size, i + 1));
        const stream = Buffer.concat(messages.flatMap((message) => [header(message.length), message]));
        const reads: Buffer[] = [];
        for (let at = 0; at < stream.length; at += reads.at(-1)!.length)
          reads.push(stream.subarray(at, at + (cuts[reads.length] ?? 65536)));
        assert.deepEqual(passedOn(reads), { pushed: [], messages });
      }),
    );
  });

  it('leaves text, fragments, pings and masked frames to ws', () => {
    const pushed = [0x81, 0x02, 0x80, 0x89].map((first) => Buffer.of(first, 1, 7));
    pushed.push(Buffer.of(0x82, 0x81, 7));
    assert.deepEqual(passedOn([Buffer.concat(pushed)]), { pushed, messages: [] });
  });

  it('passes a message on at once only if the socket flows, has no waiting frame and is not destroyed', () => {
    const seen: number[] = [];
    const frames = new WholeFrames(MAX_PAYLOAD, (frame, start) => seen.push(frame[start]));
    frames.isUpgraded = true;
    const socket = new Readable({ read() {} }).on('data', (frame: Buffer) => seen.push(frame[2]));
    const { buffer, callback } = frames.onread(() => socket);
    const read = (byte: number) =>
      callback(Buffer.of(0x82, 1, byte).copy(buffer as Buffer), buffer as Buffer);
    read(1);
    socket.pause();
    read(2);
    socket.resume();
    read(3);
    assert.deepEqual(seen, [1]);
    while (socket.read() !== null);
    socket.destroy();
    read(4);
    assert.deepEqual(seen, [1, 2, 3]);
  });

  it('passes on only the header of a frame that is too large', () => {
    assert.deepEqual(passedOn([header(2 ** 50)]).pushed, [header(2 ** 50)]);
  });

  it('passes on the HTTP response as it comes', () => {
    const reads = [Buffer.from('HTTP/1.1 101 Swi'), Buffer.from('tching Protocols\r\n\r\n')];
    assert.deepEqual(passedOn(reads, false).pushed, reads);
  });
});
