/** A node of a flowbus cluster. It runs from the command line, so that another build gets exactly the same settings. */
import { childrenOf } from '../accounting.js';
import type { BusServer, Membership, ServerOptions } from './bus.js';
import { cliOf, deployedFlags, flagsOf, nodesAt, placeFlags, startFlags } from './deployed.js';
import { newPlace, startProgram } from './program.js';

export async function startMember(options: ServerOptions, cluster: Membership): Promise<BusServer> {
  const { size, credentials, checkout } = cluster;
  const place = await newPlace(cluster);
  const url = `wss://127.0.0.1:${place.port}`;
  const nodes = () => nodesAt(url, credentials.ca);
  const server = await startProgram({
    name: cliOf(checkout),
    launcher: [process.execPath],
    version: { args: ['--version'], pattern: /(\S+)/ },
    settings: '',
    args: () => [
      'start',
      ...placeFlags(place, size, options.data ?? undefined),
      ...deployedFlags(place, credentials),
      ...startFlags(options),
      // The short drain lets an interrupted bench end quickly.
      ...flagsOf({ fsync: options.fsync ?? null, 'log-level': 'warn', 'drain-timeout': '2s' }),
    ],
    isReady: () => nodes().then(Boolean, () => false),
    isFlowbus: true,
    url,
  });
  const [primary] = server.pids();
  return {
    ...server,
    pids: () => [primary, ...(childrenOf(primary) ?? [])],
    member: {
      address: place.listen,
      // Only other nodes have a round trip time.
      linked: async () =>
        (await nodes()).some(({ state, roundTrip }) => state === 'alive' && roundTrip !== null),
    },
  };
}
