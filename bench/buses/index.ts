/** Loads each bus on first use, so that its code adds nothing to the processes of another bus. */
import { pathToFileURL } from 'node:url';
import type { Bus, BusClient, BusName, ClientName } from './bus.js';

const BUSES: Readonly<Record<BusName, () => Promise<Bus>>> = {
  flowbus: async () => (await import('./flowbus.js')).flowbus,
  'flowbus-live': async () => (await import('./flowbus.js')).flowbus,
  nats: async () => (await import('./nats.js')).nats,
  'nats-go': async () => (await import('./nats-go.js')).natsGo,
  jetstream: async () => (await import('./jetstream.js')).jetstream,
  'nats-ws': async () => (await import('./nats.js')).natsWebSocket,
  redis: async () => (await import('./redis.js')).redis,
  bullmq: async () => (await import('./redis.js')).redis,
  restate: async () => (await import('./restate.js')).restate,
  mosquitto: async () => (await import('./mqtt.js')).mosquitto,
  aedes: async () => (await import('./mqtt.js')).aedes,
  'socket.io': async () => (await import('./socket-io.js')).socketIo,
};

/** Connects a client called `name` to the server at `url`. */
export async function connectTo(client: ClientName, url: string, name: string): Promise<BusClient> {
  if (client === 'flowbus-json') return (await import('./json-client.js')).JsonClient.connect(url, name);
  if (client === 'flowbus-token') return (await import('./flowbus.js')).connectWithToken(url, name);
  return (await busOf(client)).connect(url, name);
}

export function busOf(name: BusName): Promise<Bus> {
  return BUSES[name]();
}

export interface Connecting {
  speaks: ClientName;
  url: string;
  name: string;
  /** Another built checkout, whose client is used. Null means this one. */
  checkout: string | null;
}

export async function clientOf({ speaks, url, name, checkout }: Connecting): Promise<BusClient> {
  if (checkout === null) return connectTo(speaks, url, name);
  const other: { connectTo: typeof connectTo } = await import(
    pathToFileURL(`${checkout}/dist/bench/buses/index.js`).href
  );
  return other.connectTo(speaks, url, name);
}
