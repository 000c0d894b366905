/** Helpers for a message that is sent some time after its call has returned. */
import { extensionsSize } from '../../wire/outgoing-extensions.js';
import { isBytes } from '../../wire/text.js';
import { GRAIN } from '../../wire/transit.js';
import type { AssuredOptions } from '../message-options.js';

/** Copies the options, because the caller may change them after the call returns. Throws BAD_OPTION. */
export function copyOf<T extends AssuredOptions>(options: T): T {
  extensionsSize(options);
  const { headers, messageId } = options;
  return {
    ...options,
    ...(headers !== undefined && { headers: { ...headers } }),
    ...(isBytes(messageId) && { messageId: new Uint8Array(messageId) }),
  };
}

/** Whole milliseconds that are left of `limit`. */
export function leftOf(limit: number, began: number): number {
  const waited = Math.floor(performance.now() - began);
  return waited <= GRAIN ? limit : Math.max(0, limit - waited);
}
