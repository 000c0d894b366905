/** Turns accepted sockets into TLS connections. Shards do so to serve them, and the primary to refuse them. */

import type { Socket } from 'node:net';
import { createSecureContext, DEFAULT_CIPHERS, type SecureContext } from 'node:tls';
import type { ErrorCode } from '../../../lib/errors.js';
import { TimeSlice } from '../../../lib/queues/time-slice.js';
import { InputTimeout } from '../../base/runtime/input-timeout.js';
import { type AdoptedSocket, asAdopted } from '../../base/runtime/read-buffer.js';
import { ONLY_AEAD } from '../../base/runtime/tls-keys.js';
import { RecordType } from '../../base/runtime/tls-records.js';
import type { Certificate } from '../../serving/security/certificate-files.js';
import { negotiate } from './negotiation.js';
import { Refusals } from './refusal.js';

/** Unfinished handshakes of one process. Further connections are closed. */
const MAX_HANDSHAKES = 4096;
/** Handshakes may begin for this long in each cycle (ms). The signature of one can take several milliseconds. */
const SLICE = 1;
/** A refusal costs a handshake too. Beyond this many in a second, connections are closed without a reason. */
const REFUSALS_PER_SECOND = 100;

const USE_TLS = 'this port speaks TLS: use wss:// or https://';

interface Handshake {
  readonly onSecure: (socket: Socket) => void;
  /** Runs while the broker waits for the client. */
  timeout: InputTimeout;
  /** OpenSSL has seen the first bytes. A port check closes before that, and is no failure. */
  hasBegun?: true;
}

export class Handshakes {
  /** Called before the work for a handshake. */
  onWork: () => void = () => {};
  /** Called with the reason when a handshake fails or stalls. */
  onFailure: (reason: string) => void = () => {};
  readonly #timeout: number;
  readonly #refusals = new Refusals();
  readonly #open = new Map<Socket, Handshake>();
  /** Sockets whose first bytes have come, oldest first. They wait for their portion of a cycle. */
  readonly #due = new Set<AdoptedSocket>();
  readonly #time = new TimeSlice(SLICE, () => this.#shakeHands());
  /** A shard that accepts for itself may get connections before its certificate. They wait. */
  #context: SecureContext | null = null;
  /** The refusals in the current second, and the number of that second. */
  #refused = 0;
  #second = 0;

  /** A client has `timeout` ms for its first bytes, and the same again for the rest of the handshake. */
  constructor(timeout: number) {
    this.#timeout = timeout;
  }

  /** Later handshakes present this certificate. Open connections stay as they are. */
  use({ cert, key, ticketKeys }: Certificate): void {
    this.#context = createSecureContext({
      cert,
      key,
      ticketKeys: Buffer.from(ticketKeys, 'hex'),
      minVersion: 'TLSv1.2',
      ciphers: `${DEFAULT_CIPHERS}:${ONLY_AEAD}`,
      honorCipherOrder: true,
    });
    this.#schedule();
  }

  /** Calls `onSecure` after the handshake, or closes the socket. Nothing must have been read from it. */
  begin(socket: AdoptedSocket, onSecure: Handshake['onSecure']): void {
    if (socket.destroyed || this.#open.size >= MAX_HANDSHAKES) {
      socket.destroy();
      return;
    }
    this.#open.set(socket, { onSecure, timeout: this.#limit(socket) });
    socket.on('error', destroy).on('end', destroy);
    socket.once('close', () => {
      if (this.#forget(socket)?.hasBegun) this.onFailure('the client closed the connection');
    });
    socket.once('data', (first: Buffer) => this.#onFirst(socket, first));
    socket.resume();
  }

  /** Like `Refusals.refuse`, for a socket from which nothing was read. */
  refuse(socket: Socket, code: ErrorCode, message: string): void {
    const second = Math.floor(performance.now() / 1000);
    if (second !== this.#second) this.#refused = 0;
    this.#second = second;
    if (++this.#refused > REFUSALS_PER_SECOND || socket.destroyed) socket.destroy();
    else this.begin(asAdopted(socket), (secure) => this.#refusals.refuse(secure, code, message, null));
  }

  #limit(socket: AdoptedSocket): InputTimeout {
    return new InputTimeout(this.#timeout, () =>
      this.#onEnd(socket, new Error(`the client took more than ${this.#timeout} ms (upgradeTimeout)`)),
    );
  }

  #onFirst(socket: AdoptedSocket, first: Buffer): void {
    if (first[0] !== RecordType.handshake) {
      this.#forget(socket);
      this.#refusals.refuse(socket, 'TLS_REQUIRED', USE_TLS, first);
      return;
    }
    socket.pause().unshift(first);
    this.#open.get(socket)?.timeout.clear();
    this.#due.add(socket);
    this.#schedule();
  }

  #schedule(): void {
    if (this.#context !== null && this.#due.size > 0) this.#time.schedule();
  }

  #shakeHands(): void {
    const [socket] = this.#due;
    if (socket === undefined || this.#time.isSpent) {
      this.#schedule();
      return;
    }
    this.#due.delete(socket);
    if (!socket.destroyed) {
      this.onWork();
      Object.assign(this.#open.get(socket)!, { timeout: this.#limit(socket), hasBegun: true });
      negotiate(socket, this.#context!, (error) => this.#onEnd(socket, error));
    }
    // The socket emits its first bytes in the next tick. Only then does the clock show what they have cost.
    process.nextTick(() => this.#shakeHands());
  }

  #onEnd(socket: AdoptedSocket, error: NodeJS.ErrnoException | undefined): void {
    const handshake = this.#forget(socket);
    if (error === undefined) handshake?.onSecure(socket);
    else {
      socket.destroy();
      this.onFailure(error.code ?? error.message);
    }
  }

  #forget(socket: AdoptedSocket): Handshake | undefined {
    const handshake = this.#open.get(socket);
    handshake?.timeout.clear();
    this.#open.delete(socket);
    this.#due.delete(socket);
    socket.off('end', destroy);
    return handshake;
  }
}

function destroy(this: Socket): void {
  this.destroy();
}
