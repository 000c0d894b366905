import { abilitiesPayload } from '../../lib/wire/abilities.js';
import { Encoding, FrameType } from '../../lib/wire/frame.js';
import { controlFrame } from '../../lib/wire/writer.js';

/** An `abilities` frame without a protocol number, as the releases before 0.5.0 send it. */
export function unnumberedAbilities(bits: number): Uint8Array {
  return controlFrame(FrameType.abilities, 0, Encoding.bytes, abilitiesPayload(bits).subarray(0, 4));
}
