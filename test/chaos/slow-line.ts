/** A TCP proxy that passes a fixed number of bytes a second in each direction, and queues the rest. */
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';

export interface SlowLine {
  readonly url: string;
  /** The most bytes that have waited in one direction. */
  readonly longestQueue: number;
  close(): void;
}

export async function slowLine(port: number, bytesPerSecond: number): Promise<SlowLine> {
  const sockets: Socket[] = [];
  let longestQueue = 0;
  const forward = (from: Socket, to: Socket): void => {
    let queued = 0;
    let freeAt = 0;
    let passed = Promise.resolve();
    sockets.push(from);
    from.on('error', () => {});
    from.on('close', () => passed.then(() => to.destroy()));
    from.on('data', (chunk: Buffer) => {
      queued += chunk.length;
      longestQueue = Math.max(longestQueue, queued);
      freeAt = Math.max(freeAt, performance.now()) + (1000 * chunk.length) / bytesPerSecond;
      const due = freeAt;
      passed = passed.then(async () => {
        await new Promise((resolve) => setTimeout(resolve, Math.max(0, due - performance.now())));
        queued -= chunk.length;
        to.write(chunk);
      });
    });
  };
  const server = createServer({ noDelay: true }, (client) => {
    const broker = connect({ port, host: '127.0.0.1', noDelay: true });
    forward(client, broker);
    forward(broker, client);
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return {
    url: `ws://127.0.0.1:${(server.address() as AddressInfo).port}`,
    get longestQueue() {
      return longestQueue;
    },
    close() {
      for (const socket of sockets) socket.destroy();
      server.close();
    },
  };
}
