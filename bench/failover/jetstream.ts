/**
 * Three nats-servers with TLS and secrets, and one stream in files with three replicas. By default nats.js repeats no
 * publish, and pings every two minutes. Here it gets the patience of the flowbus SDK, and leaves a silent server as fast.
 */
import { writeFileSync } from 'node:fs';
import {
  AckPolicy,
  type JetStreamManager,
  jetstreamManager,
  jetstream as jetstreamOf,
} from '@nats-io/jetstream';
import { connect, type NatsConnection } from '@nats-io/transport-node';
import { FAILOVER_PATIENCE, outagePause } from '../../lib/client/connection/outage.js';
import type { Credentials } from '../buses/bus.js';
import { memberSettings, natsAccess } from '../buses/nats.js';
import { now, sleep } from '../clock.js';
import { type Caller, type Contestant, startingAt } from './load.js';

const NAME = 'bench';
/** How long one try waits for its answer (ms). */
const TRY_LIMIT = 1000;
/** An isolated server still answers pings, so a client without an ack for this long (ms) goes to the next one. */
const LEAVE_AFTER = 4000;
const CLIENT = {
  noRandomize: true,
  // It dials the silent server again, which would take 20 s by default.
  timeout: TRY_LIMIT,
  pingInterval: 1000,
  maxPingOut: 2,
  reconnectTimeWait: 100,
  maxReconnectAttempts: -1,
};

async function managing<T>(
  port: number,
  ca: string,
  use: (manager: JetStreamManager) => Promise<T>,
): Promise<T> {
  const connection = await connect({ servers: `127.0.0.1:${port}`, ...natsAccess({ ca }) });
  try {
    return await use(await jetstreamManager(connection, { timeout: TRY_LIMIT }));
  } finally {
    await connection.close();
  }
}

function publisherOn(connection: NatsConnection): Caller {
  const client = jetstreamOf(connection);
  let ackedAt: number | undefined;
  return async (n) => {
    const end = now() + FAILOVER_PATIENCE;
    for (let failures = 0; ; failures++) {
      try {
        await client.publish(NAME, String(n), { msgID: String(n), timeout: TRY_LIMIT });
        ackedAt = now();
        return;
      } catch (cause) {
        if (now() >= end) throw Object.assign(new Error('No try succeeded.', { cause }), { code: 'TIMEOUT' });
      }
      if (now() - (ackedAt ?? now()) > LEAVE_AFTER) {
        ackedAt = now();
        await connection.reconnect();
      }
      await sleep(outagePause(failures, 1));
    }
  };
}

export function jetstream(program: string, credentials: Credentials): Contestant {
  const { folder, ca } = credentials;
  return {
    command(place) {
      const file = `${folder}/${place.name}.conf`;
      writeFileSync(file, memberSettings(place, credentials).join('\n'));
      return [program, '-c', file, '-a', '127.0.0.1', '-p', String(place.port), '-js', '-sd', place.name];
    },
    async leader(ports) {
      const [{ cluster }] = await Promise.all(
        ports.map((port) => managing(port, ca, ({ streams }) => streams.info(NAME))),
      );
      const current = cluster?.replicas?.filter(({ current, offline }) => current && !offline);
      return current?.length === ports.length - 1 ? cluster?.leader : undefined;
    },
    async connect(cluster, onMessage) {
      await cluster.until(() =>
        managing(cluster.ports[0], ca, async ({ streams, consumers }) => {
          await streams.add({ name: NAME, subjects: [NAME], num_replicas: 3 });
          return consumers.add(NAME, { durable_name: NAME, ack_policy: AckPolicy.Explicit });
        }),
      );
      const servers = cluster.ports.map((port) => `127.0.0.1:${port}`);
      const publishes: Caller[] = [];
      for (const node of servers.keys()) {
        const join = () => connect({ ...CLIENT, ...natsAccess({ ca }), servers: startingAt(servers, node) });
        const [worker, caller] = [await cluster.until(join), await cluster.until(join)];
        const consumer = await cluster.until(() => jetstreamOf(worker).consumers.get(NAME, NAME));
        await consumer.consume({
          callback: (message) => {
            onMessage(Number(message.string()));
            message.ack();
          },
        });
        publishes.push(publisherOn(caller));
      }
      return { publishes };
    },
  };
}
