/**
 * The addresses that nodes announce, and the frames `addresses`, `move` and `invite`. See "Addresses" in docs/implementers/protocol.md.
 * Browsers load this file, so it must not import from Node.
 */
import type { Fields } from './fields.js';
import { Encoding, FrameType } from './frame.js';
import { utf8 } from './text.js';
import { controlFrame } from './writer.js';

/** A broker names at most this many addresses, and a client keeps no more. */
export const MAX_ADDRESSES = 32;
export const MAX_URL_LENGTH = 255;

/** A client answers a `move` frame within this time (ms), unless its process is blocked. */
export const MOVE_ANSWER_TIME = 1500;
/** An invited client waits this long for its welcome (ms). It can then still reach another node while its jobs wait. */
export const ARRIVAL_TIME = 3000;
/** The first protocol with the frame `invite`. */
export const INVITING_PROTOCOL = 3;

/** A node with trouble refuses a WebSocket with this parameter in its query. */
export const ONLY_SERVING = 'serving=true';

/** Matches a loopback `hostname`. `URL` has normalised the host, so no other spelling of these addresses is left. */
export const LOOPBACK: RegExp = /^(?:localhost|\[::1\]|127(?:\.\d+){3})$/;

/** Returns null unless `text` is a WebSocket URL without user, query and fragment. Every agent may read an address. */
export function parseAddress(text: string): URL | null {
  if (text.length > MAX_URL_LENGTH || !/^wss?:\/\/[!-~]+$/.test(text) || /[@?#]/.test(text)) return null;
  try {
    return new URL(text);
  } catch {
    return null;
  }
}

export function addressesFrame(urls: readonly string[], trouble?: string): Uint8Array {
  return controlFrame(FrameType.addresses, 0, Encoding.json, utf8(JSON.stringify({ urls, trouble })));
}

/** Throws BAD_CONTROL. */
export function addressesFrom(f: Fields): string[] {
  return f.texts('urls', MAX_ADDRESSES, 1, MAX_URL_LENGTH);
}
