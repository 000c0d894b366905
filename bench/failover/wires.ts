/** TCP proxies between servers. They drop the bytes of an isolated server, and close nothing, as a broken network would. */
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';

export class Wires {
  readonly #servers: Server[] = [];
  /** Each socket, with the servers at the two ends of its wire. */
  readonly #sockets = new Map<Socket, readonly number[]>();
  #isolated = -1;

  /** The address at which the server `from` reaches `to`, which listens on `port`. */
  between(from: number, to: number, port: number): Promise<string> {
    const ends = [from, to];
    const isCut = (): boolean => ends.includes(this.#isolated);
    const keep = (socket: Socket, other: Socket | null): void => {
      this.#sockets.set(socket, ends);
      socket.on('error', () => {});
      socket.on('close', () => {
        this.#sockets.delete(socket);
        if (!isCut()) other?.destroySoon();
      });
    };
    return this.#listen((near) => {
      if (isCut()) return keep(near.resume(), null);
      const far = connect({ port, host: '127.0.0.1', noDelay: true });
      keep(near, far);
      keep(far, near);
      near.pipe(far).pipe(near);
    });
  }

  /** An address that hangs up. A server announces it, so that the others find no way around the proxies. */
  deadEnd(): Promise<string> {
    return this.#listen((socket) => socket.destroy());
  }

  isolate(node: number): void {
    this.#isolated = node;
    for (const [socket, ends] of this.#sockets) if (ends.includes(node)) socket.unpipe().resume();
  }

  close(): void {
    for (const server of this.#servers) server.close();
    for (const socket of this.#sockets.keys()) socket.destroy();
  }

  async #listen(accept: (socket: Socket) => void): Promise<string> {
    const server = createServer({ noDelay: true }, accept).listen(0, '127.0.0.1');
    this.#servers.push(server);
    await once(server, 'listening');
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }
}
