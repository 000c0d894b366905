/** The beginning of a payload, as taps and lists of jobs show it. */
import { TAP_PAYLOAD_BYTES, type TappedPayload } from '../../../lib/telemetry/tap.js';
import { ENCODING_NAMES, OFFSET_LANE, OFFSET_PAYLOAD_SIZE, readU32 } from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import { isUtf8, readUtf8, toBase64 } from '../../../lib/wire/text.js';

/** The frame is `frames[start, end)`. */
export function previewOf(frames: Uint8Array, start: number, end: number): TappedPayload {
  const standIn = standInOf(frames, start, end);
  // The frame's own payload is only a notice.
  if (standIn !== null)
    return { encoding: ENCODING_NAMES[standIn.encoding], data: '', base64: false, cut: true };
  const encoding = ENCODING_NAMES[frames[start + OFFSET_LANE] >>> 3];
  const bytes = frames.subarray(end - readU32(frames, start + OFFSET_PAYLOAD_SIZE), end);
  const cut = bytes.length > TAP_PAYLOAD_BYTES;
  const shown = Math.min(bytes.length, TAP_PAYLOAD_BYTES);
  // A cut must not split a character. Its further bytes begin with the bits 10.
  let textEnd = shown;
  while (cut && textEnd > shown - 3 && bytes[textEnd] >>> 6 === 0b10) textEnd--;
  return (encoding === 'text' || encoding === 'json') && isUtf8(bytes, 0, textEnd)
    ? { encoding, data: readUtf8(bytes, 0, textEnd), base64: false, cut }
    : { encoding, data: toBase64(bytes, 0, shown), base64: true, cut };
}
