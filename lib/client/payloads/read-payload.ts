/** Turns a stand-in into the payload that it stands for. */
import { type ErrorCode, FlowbusError } from '../../errors.js';
import { addressInMailbox, MAX_INLINE_SIZE, type StandIn } from '../../wire/stand-in.js';
import type { Body } from '../../wire/task.js';
import { unpack } from './packing.js';
import type { DownloadOptions, PayloadLine } from './payload-line.js';

export type PartSource = Pick<PayloadLine, 'maxMessage' | 'download' | 'done'>;

interface ReadOptions extends DownloadOptions {
  readonly lane: number;
  /** The mailbox that keeps the parts of a job or an event. Without it they lie in the sender's pool. */
  readonly mailbox?: string | undefined;
}

const UNREADABLE: readonly ErrorCode[] = ['PAYLOAD_TOO_LARGE', 'BAD_PACKING', 'FORBIDDEN_TOPIC'];

/**
 * `standIn` is null if it is malformed. Rejects with PAYLOAD_TOO_LARGE, with BAD_PACKING, or like
 * `PayloadLine.download`.
 */
export async function readPayload(
  line: PartSource,
  standIn: StandIn | null,
  options: ReadOptions,
): Promise<Body> {
  if (standIn === null) throw new FlowbusError('BAD_PACKING', 'The description of the payload is damaged.');
  const { encoding, size, length, isPacked, address } = standIn;
  if (address === undefined) {
    checkSize(size, MAX_INLINE_SIZE);
    return { encoding, data: await unpack(standIn.packed, size) };
  }
  const { lane, mailbox } = options;
  let bytes: Uint8Array;
  try {
    // A broker without a limit serves no parts, so the download fails before it takes memory.
    if (line.maxMessage > 0) checkSize(Math.max(size, length), line.maxMessage);
    const place = mailbox === undefined ? address : addressInMailbox(address, mailbox);
    bytes = await line.download(place, length, lane, options);
  } finally {
    if (mailbox === undefined) line.done(address);
  }
  return { encoding, data: isPacked ? await unpack(bytes, size) : bytes };
}

/** Whether the payload itself is at fault, or the reader's rights are. Otherwise it was out of reach. */
export function isUnreadable({ code }: FlowbusError): boolean {
  return UNREADABLE.includes(code);
}

function checkSize(size: number, most: number): void {
  if (size > most)
    throw new FlowbusError('PAYLOAD_TOO_LARGE', `The payload has ${size} bytes, but the limit is ${most}.`);
}
