/**
 * A TCP proxy for each pair of nodes, so that a test can cut any link without root. Each node announces an
 * address that hangs up, so the nodes reach each other only through the proxies that they join.
 */
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';

export class PairLines {
  readonly #servers: Server[] = [];
  /** By pair. The two sockets of a connection follow each other. */
  readonly #sockets = new Map<string, Socket[]>();
  readonly #cut = new Set<string>();

  /** The flags with which the node `name` joins the running nodes, given with their mesh ports. */
  async flagsOf(name: string, running: ReadonlyMap<string, number>): Promise<string[]> {
    const flags = [`--mesh-announce=${await this.#listen((socket) => socket.destroy())}`];
    for (const [other, port] of running) flags.push(`--join=${await this.#line(pairOf(name, other), port)}`);
    return flags;
  }

  cut(one: string, other: string): void {
    const pair = pairOf(one, other);
    this.#cut.add(pair);
    for (const socket of this.#sockets.get(pair)!.splice(0)) socket.destroy();
  }

  /** Cuts the link without closing its connections. What they carry meanwhile arrives when it heals. */
  silence(one: string, other: string): void {
    const pair = pairOf(one, other);
    this.#cut.add(pair);
    for (const socket of this.#sockets.get(pair)!) socket.unpipe();
  }

  heal(one: string, other: string): void {
    const pair = pairOf(one, other);
    if (!this.#cut.delete(pair)) return;
    const sockets = this.#sockets.get(pair)!;
    for (let i = 0; i < sockets.length; i += 2) sockets[i].pipe(sockets[i + 1]).pipe(sockets[i]);
  }

  close(): void {
    for (const server of this.#servers) server.close();
    for (const sockets of this.#sockets.values()) for (const socket of sockets) socket.destroy();
  }

  #line(pair: string, port: number): Promise<string> {
    const sockets: Socket[] = [];
    this.#sockets.set(pair, sockets);
    return this.#listen((near) => {
      if (this.#cut.has(pair)) return void near.destroy();
      const far = connect({ port, host: '127.0.0.1', noDelay: true });
      sockets.push(near, far);
      near.on('error', () => far.destroy()).pipe(far);
      far.on('error', () => near.destroy()).pipe(near);
    });
  }

  async #listen(accept: (socket: Socket) => void): Promise<string> {
    const server = createServer({ noDelay: true }, accept).listen(0, '127.0.0.1');
    this.#servers.push(server);
    await once(server, 'listening');
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }
}

function pairOf(one: string, other: string): string {
  return [one, other].sort().join(' ');
}
