import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { deflateSync } from 'node:zlib';
import * as fc from 'fast-check';
import type { Message } from '../../../../lib/client/message.js';
import { Load } from '../../../../lib/client/payloads/load.js';
import { type Parked, Parking } from '../../../../lib/client/payloads/parking.js';
import { type PartSource, readPayload } from '../../../../lib/client/payloads/read-payload.js';
import { Encoding } from '../../../../lib/wire/frame.js';
import { addressInPool, MAX_INLINE_SIZE, standInValue } from '../../../../lib/wire/stand-in.js';

const MAX_MESSAGE = 4 * 1024 * 1024;
const address = addressInPool('a'.repeat(32), 0, 'node');
const encoding = Encoding.bytes;

describe('readPayload', () => {
  it('refuses a payload beyond its limit without a download, and lets the pool free it', async () => {
    const freed: string[] = [];
    const line: PartSource = {
      maxMessage: MAX_MESSAGE,
      download: () => assert.fail(),
      done: (one) => freed.push(one),
    };
    const packed = deflateSync(Buffer.alloc(MAX_INLINE_SIZE + 1));
    for (const standIn of [
      { address, size: MAX_MESSAGE + 1, length: 100 },
      { address, size: 100, length: MAX_MESSAGE + 1 },
      { packed, size: MAX_INLINE_SIZE + 1, length: packed.length },
      { packed, size: 100, length: packed.length },
    ])
      await assert.rejects(readPayload(line, { encoding, isPacked: true, ...standIn }, { lane: 2 }), {
        code: 'PAYLOAD_TOO_LARGE',
      });
    assert.deepEqual(freed, [address, address]);
    await assert.rejects(readPayload(line, null, { lane: 2 }), { code: 'BAD_PACKING' });
  });
});

describe('Parking', () => {
  const arrival = fc.record({
    topic: fc.constantFrom('a', 'b', 'c'),
    lane: fc.nat(2),
    // 0 is a small message.
    size: fc.constantFrom(0, 0, 1000, MAX_MESSAGE / 4, MAX_MESSAGE),
  });

  it('passes every message on, in the order of its topic and lane, with bounded memory', async () => {
    // A number ends one of the downloads.
    const steps = fc.array(fc.oneof(arrival, fc.nat()), { maxLength: 40, size: 'max' });
    await fc.assert(
      fc.property(steps, async (all) => {
        const downloads: (() => void)[] = [];
        const held = [0, 0, 0];
        const line: PartSource = {
          maxMessage: MAX_MESSAGE,
          done: () => {},
          download: (_address, length, lane) => {
            held[lane] += length;
            assert.ok(held[lane] <= 1.5 * MAX_MESSAGE);
            return new Promise((resolve) => downloads.push(() => resolve(new Uint8Array(0))));
          },
        };
        const came: Parked[] = [];
        const gone: Parked[] = [];
        const failures: unknown[] = [];
        const work = (): void => {
          for (let next = parking.shift(); next !== undefined; next = parking.shift()) gone.push(next);
        };
        const parking = new Parking<Parked>(line, {
          keyOf: ({ message }) => message.topic,
          hasRoomFor: () => true,
          onLoaded: work,
        });
        const endDownload = (index: number): Promise<void> => {
          downloads.splice(index % downloads.length, 1)[0]?.();
          return turn();
        };
        for (const step of all) {
          if (typeof step === 'number') await endDownload(step);
          else {
            const { topic, lane, size } = step;
            const fill = (): void => {
              held[lane] -= size;
            };
            const message = { topic, lane, frameSize: 100, fill } as unknown as Message;
            const value = standInValue({ encoding, size, length: size, isPacked: false, address });
            const load =
              size === 0
                ? null
                : new Load(line, message, value, { onFailed: (error) => failures.push(error) });
            const entry = { message, load };
            came.push(entry);
            if (parking.takes(entry)) work();
            else gone.push(entry);
          }
        }
        while (downloads.length > 0) await endDownload(0);
        const lineOf = ({ message }: Parked): string => `${message.topic} ${message.lane}`;
        const order = (entries: Parked[]): number[] =>
          entries.toSorted((a, b) => lineOf(a).localeCompare(lineOf(b))).map((entry) => came.indexOf(entry));
        assert.deepEqual(order(gone), order(came));
        assert.deepEqual([parking.length, parking.bytes, failures], [0, 0, []]);
      }),
    );
  });

  it('loads for other handlers while a loaded payload waits for a busy one', async () => {
    const line: PartSource = {
      maxMessage: MAX_MESSAGE,
      done: () => {},
      download: async () => new Uint8Array(0),
    };
    let busyTopic = '';
    const parking = new Parking<Parked>(line, {
      keyOf: ({ message }) => message.topic,
      hasRoomFor: ({ message }) => message.topic !== busyTopic,
      onLoaded: () => {},
    });
    const value = standInValue({
      encoding,
      size: MAX_MESSAGE,
      length: MAX_MESSAGE,
      isPacked: false,
      address,
    });
    for (const topic of ['slow', 'quick']) {
      const message = { topic, lane: 2, frameSize: 100, fill: () => {} } as unknown as Message;
      parking.takes({ message, load: new Load(line, message, value, { onFailed: assert.fail }) });
      parking.shift();
      busyTopic = 'slow';
      await turn();
    }
    assert.equal(parking.shift()?.message.topic, 'quick');
  });
});
