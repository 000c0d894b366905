import { Encoding, LANE_NORMAL } from '../../lib/wire/frame.js';
import { addressInPool, noticeOf, SECRET_SIZE, standInValue } from '../../lib/wire/stand-in.js';
import { FrameWriter } from '../../lib/wire/writer.js';

/** A publish frame that stands for a payload of `size` bytes in parts. No pool has them. */
export function standInFrame(size: number): Uint8Array {
  const info = { encoding: Encoding.bytes, size, length: size, isPacked: false };
  const address = addressInPool('0'.repeat(SECRET_SIZE), 0, 'a');
  return new FrameWriter(1024).publish({
    topic: 'a.b',
    sender: 1,
    from: 'p',
    lane: LANE_NORMAL,
    encoding: Encoding.json,
    payload: noticeOf(info),
    extensions: { standIn: standInValue({ ...info, address }) },
  });
}
