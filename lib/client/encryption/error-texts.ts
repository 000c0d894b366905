/** The error of a handler often quotes its payload, as that of `JSON.parse` does. So its text is encrypted too. */

import { isEncrypted } from '../../wire/encrypted.js';
import { Encoding } from '../../wire/frame.js';
import { isStopAbove, STOP_PREFIX } from '../../wire/stops.js';
import { fromBase64, toBase64 } from '../../wire/text.js';
import { type Encryption, REFUSALS } from './encryption.js';

const PREFIX = 'encrypted:';
const CONTEXT = 'error';
/** The broker cuts a message at 1,000 characters and a stack at 2,000. This many bytes fit after encryption. */
const MESSAGE_BYTES = 600;
const STACK_BYTES = 1400;

export const PLAIN_TASK =
  "The task is not encrypted. Submit it with the worker's encryptionKey, or let the worker pass allowPlain to work().";
/** These quote nothing, and are meant for readers without the key. */
const READABLE: readonly string[] = [...Object.values(REFUSALS), PLAIN_TASK];

/** The broker writes these events as JSON, around the worker's texts. */
export const FAILURE_EVENTS: readonly string[] = ['failed', 'interrupted', 'retry'];

interface Failure {
  readonly message: string;
  readonly stack?: string | undefined;
}

/** Returns `text` itself if the agent sends plain payloads. */
export function hideText(encryption: Encryption, text: string, most = MESSAGE_BYTES): string {
  if (!encryption.encrypts || text === '' || READABLE.includes(text)) return text;
  const room = new Uint8Array(most);
  const data = room.subarray(0, new TextEncoder().encodeInto(text, room).written);
  return PREFIX + toBase64(encryption.encrypt({ encoding: Encoding.text, data }, CONTEXT).data);
}

/** Returns any other text as it is. Never throws. */
export function revealText(encryption: Encryption, text: string): string {
  const data = text.startsWith(PREFIX) ? fromBase64(text.slice(PREFIX.length)) : null;
  if (data === null || !isEncrypted(Encoding.bytes, data)) return text;
  try {
    return new TextDecoder().decode(encryption.decrypt(data, CONTEXT).data);
  } catch {
    return 'The text of the error is encrypted with a key that this agent lacks.';
  }
}

/** The broker must recognize a stop, so its code stays readable. */
function behindStop(message: string, change: (text: string) => string): string {
  return message.startsWith(STOP_PREFIX)
    ? STOP_PREFIX + change(message.slice(STOP_PREFIX.length))
    : change(message);
}

export function hideFailure<T extends Failure>(encryption: Encryption, failure: T): T {
  const { message, stack } = failure;
  return {
    ...failure,
    message: isStopAbove(message) ? message : behindStop(message, (text) => hideText(encryption, text)),
    stack: stack && hideText(encryption, stack, STACK_BYTES),
  };
}

/** The `retry` of a cancelled subtask has null as its failure. */
export function revealFailure<T extends Failure>(encryption: Encryption, failure: T | null): T | null {
  if (failure === null) return null;
  const { message, stack } = failure;
  return {
    ...failure,
    message: behindStop(message, (text) => revealText(encryption, text)),
    stack: stack && revealText(encryption, stack),
  };
}
