/** A shard's part of a port with TLS. It shakes hands with new connections, and passes them to the HTTP server. */

import { once } from 'node:events';
import { createServer, type Server, type Socket } from 'node:net';
import type { Logger } from '../../../lib/telemetry/log.js';
import { InputTimeout } from '../../base/runtime/input-timeout.js';
import { asAdopted } from '../../base/runtime/read-buffer.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Certificate } from '../../serving/security/certificate-files.js';
import { SERVER_OPTIONS } from './acceptor.js';
import type { BootData } from './engine-protocol.js';
import { Handshakes } from './handshakes.js';
import { Refusals } from './refusal.js';
import { isMonitoring, RequestLine } from './request-line.js';

interface TlsListener {
  /** A TCP socket has come, and its handshake is still ahead. */
  onOpened(socket: Socket): void;
  /** A connection is ready for its first request. */
  onSecure(socket: Socket): void;
}

export class TlsPort {
  readonly #boot: BootData;
  readonly #exchange: Exchange;
  readonly #listener: TlsListener;
  readonly #handshakes: Handshakes;
  readonly #refusals = new Refusals();
  /** Null if the primary accepts the connections. */
  #server: Server | null = null;

  constructor(boot: BootData, exchange: Exchange, log: Logger, listener: TlsListener) {
    this.#boot = boot;
    this.#exchange = exchange;
    this.#listener = listener;
    this.#handshakes = new Handshakes(boot.config.upgradeTimeout);
    this.#handshakes.onWork = () => exchange.tick('a TLS handshake');
    this.#handshakes.onFailure = (reason) => log.debug({ reason }, 'a TLS handshake failed');
  }

  async listen(): Promise<void> {
    const { accept, listen } = this.#boot;
    if (accept === 'primary') return;
    this.#server = createServer({ ...SERVER_OPTIONS, noDelay: true, pauseOnConnect: true }, (socket) =>
      this.adopt(socket),
    );
    await once(this.#server.listen(listen.port, listen.host), 'listening');
  }

  use(certificate: Certificate): void {
    this.#handshakes.use(certificate);
  }

  /** `overload` says why the node has room only for a monitoring request. */
  adopt(accepted: Socket, overload?: string): void {
    const socket = asAdopted(accepted);
    this.#listener.onOpened(socket);
    this.#handshakes.begin(socket, (secure) => {
      if (overload === undefined) this.#listener.onSecure(secure);
      else this.#admitMonitoring(secure, overload);
    });
  }

  close(): void {
    this.#server?.close();
  }

  #admitMonitoring(socket: Socket, overload: string): void {
    const line = new RequestLine();
    const timeout = new InputTimeout(this.#boot.config.upgradeTimeout, () => socket.destroy());
    const read = (chunk: Buffer): void => {
      if (line.push(chunk) === 'more') return;
      timeout.clear();
      socket.off('data', read);
      if (isMonitoring(line.requestLine)) {
        socket.unshift(line.head);
        this.#listener.onSecure(socket);
      } else {
        this.#exchange.countError('OVERLOADED');
        this.#refusals.refuse(socket, 'OVERLOADED', overload, line.head);
      }
    };
    socket.on('data', read);
  }
}
