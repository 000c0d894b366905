/** The role that runs the server of a bus. */
import type { BusName, BusServer, ServerOptions } from '../buses/bus.js';
import { busOf } from '../buses/index.js';
import { serve } from './serve.js';

let server: BusServer | null = null;
let starting: Promise<BusServer> | null = null;

function running(): BusServer {
  if (server === null) throw new Error('it was not started');
  return server;
}

const operations = {
  /** Other nodes join at the returned `address`. It is null outside a cluster. */
  async start({
    bus,
    ...options
  }: ServerOptions & { bus: BusName }): Promise<{ url: string; version: string; address: string | null }> {
    starting = busOf(bus).then((one) => one.start(options));
    server = await starting;
    return { url: server.url, version: server.version, address: server.member?.address ?? null };
  },

  /** The server's process ids in a stable order. */
  processes(): { pids: number[] } {
    return { pids: running().pids() };
  },

  /** Whether there is a link with another node. */
  async linked(): Promise<boolean> {
    const { member } = running();
    return member !== undefined && (await member.linked());
  },
};

export type BrokerOperations = typeof operations;

serve(operations, async () => {
  // A server program that is still starting would outlive this process.
  await (await starting?.catch(() => null))?.stop();
});
