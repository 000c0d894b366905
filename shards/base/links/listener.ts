/** A Unix socket that a worker listens on for its peers. */
import { existsSync, lstatSync, rmSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { dirname, join } from 'node:path';
import { FlowbusError } from '../../../lib/errors.js';

/** `sun_path` has 108 bytes and ends with a zero. */
const MAX_SOCKET_PATH = 107;
/** How often a listener looks whether its socket still has a name (ms). */
const CHECK_INTERVAL = 500;

/** The path where worker `slot` listens. Throws BAD_CONFIG if it is too long for a socket. */
export function socketPath(socketsDir: string, slot: number): string {
  const path = join(socketsDir, `${slot}.sock`);
  const bytes = Buffer.byteLength(path);
  if (bytes <= MAX_SOCKET_PATH) return path;
  throw new FlowbusError(
    'BAD_CONFIG',
    `The socket path ${path} has ${bytes} bytes, but the limit is ${MAX_SOCKET_PATH}: choose a shorter directory.`,
  );
}

/** The user that owns a directory, or null if it is out of reach. */
function ownerOf(directory: string): number | null {
  return existsSync(directory) ? (lstatSync(directory, { throwIfNoEntry: false })?.uid ?? null) : null;
}

export class Listener {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  #timer: NodeJS.Timeout | undefined;

  /** Connections beyond `most` are closed. `onSocket` gets each socket with an error handler already set. */
  constructor(most: number, onSocket: (socket: Socket) => void) {
    this.#server = createServer((socket) => {
      this.#sockets.add(socket);
      // A 'close' always follows an error, and the socket's users handle that.
      socket.on('error', () => {});
      socket.on('close', () => this.#sockets.delete(socket));
      onSocket(socket);
    });
    this.#server.maxConnections = most;
  }

  listen(path: string): Promise<void> {
    // Remove the socket of a killed predecessor. A slot has only one live worker.
    rmSync(path, { force: true });
    return new Promise((resolve, reject) => {
      this.#server.once('error', reject);
      // Exclusive: a cluster worker would otherwise get its connections through the primary.
      this.#server.listen({ path, exclusive: true }, () => {
        this.#server.off('error', reject);
        // If an accept fails for lack of descriptors, the peer sees its connection close and tries again.
        this.#server.on('error', () => {});
        this.#keepName(path);
        resolve();
      });
    });
  }

  /**
   * A cleaner of /tmp may remove the socket, and new workers could then not connect. The primary restores the
   * directory. Open connections are not affected.
   */
  #keepName(path: string): void {
    const owner = ownerOf(dirname(path));
    this.#timer = setInterval(() => {
      if (existsSync(path) || ownerOf(dirname(path)) !== owner) return;
      this.#server.close();
      this.#server.listen({ path, exclusive: true });
    }, CHECK_INTERVAL).unref();
  }

  /** Ends every connection and removes the socket's file. */
  close(): Promise<void> {
    clearInterval(this.#timer);
    for (const socket of this.#sockets) socket.destroy();
    if (!this.#server.listening) return Promise.resolve();
    return new Promise((resolve) => this.#server.close(() => resolve()));
  }
}
