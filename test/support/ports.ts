import { once } from 'node:events';
import { createServer } from 'node:net';

/** The ports lie above those that `fetch` refuses, and below those that the system picks for port 0. */
const FIRST = 11_000;
const COUNT = 21_000;

const given = new Set<number>();

/** A port for a server that starts later or restarts. A test that listens on port 0 cannot take it meanwhile. */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = FIRST + Math.floor(Math.random() * COUNT);
    if (given.has(port)) continue;
    given.add(port);
    const server = createServer().listen(port, '127.0.0.1');
    try {
      await once(server, 'listening');
    } catch {
      continue;
    }
    await once(server.close(), 'close');
    return port;
  }
}
