/** A TCP proxy in front of a node. It can cut connections, drop bytes and hold back new connections. */
import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';

export class TcpProxy {
  readonly url: string;
  private readonly server: Server;
  private readonly port: number;
  private readonly pairs = new Set<[Socket, Socket]>();
  private waiting: Socket[] | null = null;
  /**
   * Replaces `/?agentId=…` in each request, because the URL decides the shard. Null keeps the client's URL.
   */
  target: string | null = null;
  /** The number of upcoming connections to reset. */
  refusals = 0;

  private constructor(server: Server, port: number) {
    this.server = server;
    this.port = port;
    this.url = `ws://127.0.0.1:${(server.address() as { port: number }).port}`;
    server.on('connection', (socket) => {
      socket.on('error', () => {});
      if (this.refusals-- > 0) socket.once('data', () => socket.resetAndDestroy());
      else if (this.waiting === null) this.join(socket);
      else this.waiting.push(socket);
    });
  }

  /** In front of `port` of this machine. */
  static async open(port: number): Promise<TcpProxy> {
    const server = createServer({ noDelay: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    return new TcpProxy(server, port);
  }

  /** Drops all further bytes from the node. */
  swallow(): void {
    for (const [client, broker] of this.pairs) {
      broker.unpipe(client);
      broker.resume();
    }
  }

  /** Drops all further bytes from the clients. */
  swallowInput(): void {
    for (const [client, broker] of this.pairs) {
      client.unpipe(broker);
      client.resume();
    }
  }

  /** Passes each further chunk from the clients of the open connections through `change`. */
  changeInput(change: (chunk: Buffer) => Uint8Array): void {
    for (const [client, broker] of this.pairs) {
      client.unpipe(broker);
      client.on('data', (chunk: Buffer) => broker.write(change(chunk))).resume();
    }
  }

  /** Nothing passes until the returned function is called. */
  freeze(): () => void {
    const sockets = [...this.pairs].flat();
    for (const socket of sockets) socket.pause();
    return () => {
      for (const socket of sockets) socket.resume();
    };
  }

  /** Resets all connections; new ones wait for `release`. */
  cut(): void {
    this.waiting ??= [];
    for (const [client, broker] of this.pairs) {
      client.resetAndDestroy();
      broker.resetAndDestroy();
    }
    this.pairs.clear();
  }

  release(): void {
    const sockets = this.waiting ?? [];
    this.waiting = null;
    for (const socket of sockets) this.join(socket);
  }

  close(): void {
    this.cut();
    for (const socket of this.waiting ?? []) socket.destroy();
    this.server.close();
  }

  private join(client: Socket): void {
    const broker = connect({ port: this.port, host: '127.0.0.1', noDelay: true });
    const pair: [Socket, Socket] = [client, broker];
    this.pairs.add(pair);
    for (const [one, other] of [pair, [broker, client]]) {
      one.on('error', () => {});
      one.once('close', () => {
        other.destroy();
        this.pairs.delete(pair);
      });
    }
    broker.pipe(client);
    const { target } = this;
    if (target === null) client.pipe(broker);
    else {
      client.once('data', (request: Buffer) => {
        broker.write(request.toString('latin1').replace(/^GET \S+/, `GET ${target}`), 'latin1');
        client.pipe(broker);
      });
    }
  }
}
