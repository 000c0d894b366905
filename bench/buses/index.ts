/** Loads each bus on first use, so that its code adds nothing to the processes of another bus. */
import type { Access, Bus, BusClient, BusName, ClientName } from './bus.js';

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

export function busOf(name: BusName): Promise<Bus> {
  return BUSES[name]();
}

export interface Connecting {
  speaks: ClientName;
  url: string;
  name: string;
  access?: Access;
  /** Another built checkout, whose SDK is used. Null means this one. */
  checkout?: string | null;
}

/** Connects a client called `name` to the server at `url`. */
export async function clientOf({ speaks, url, name, access, checkout }: Connecting): Promise<BusClient> {
  if (speaks === 'flowbus-json') return (await import('./json-client.js')).JsonClient.connect(url, name);
  if (speaks === 'flowbus-token') return (await import('./flowbus.js')).connectWithToken(url, name);
  return (await busOf(speaks)).connect(url, name, access, checkout);
}
