/**
 * An excuse says that a node lives, although its mesh engine is held up. The node's primary sends it, as the only bytes
 * of a new connection. It is a digest of the link's two sessions, which only the two nodes know.
 */
import { hash } from 'node:crypto';
import type { Socket } from 'node:net';

const PREFIX = 'flowbus/excuse/1 ';
const LENGTH = excuseOf(0, 0).length;

/** The excuse of the side whose session is `sender`. */
export function excuseOf(sender: number, receiver: number): string {
  return PREFIX + hash('sha256', `${sender} ${receiver}`, 'base64');
}

/** Looks at the first bytes of a new connection. libp2p gets them too, and drops a connection that ends after them. */
export function listenForExcuse(socket: Socket, onExcuse: (text: string) => void): void {
  socket.once('data', (bytes: Buffer) => {
    const text = bytes.length === LENGTH ? bytes.toString('latin1') : '';
    if (text.startsWith(PREFIX)) onExcuse(text);
  });
}
