/**
 * Tasks on three nats-servers. JetStream has no results of its own, so a work queue holds the jobs, and a second stream
 * stores each result and then republishes it to the asker. Both streams have three replicas, the fewest that fail over.
 */
import { AckPolicy, type JsMsg, jetstream, jetstreamManager, RetentionPolicy } from '@nats-io/jetstream';
import { connect, type NatsConnection, nanos } from '@nats-io/transport-node';
import { retried } from '../clock.js';
import { STORE_TIMEOUT } from './bus.js';
import { natsAccess } from './nats.js';
import { DAY_IN_SECONDS, NAME, type QueueOptions, type TaskQueue } from './queue.js';

const REPLICAS = 3;
/** How long one call may wait while the servers elect their leaders (ms). */
const TRY_LIMIT = 2000;

const idOf = ({ subject }: { subject: string }): string => subject.slice(subject.indexOf('.') + 1);

async function createStreams(connection: NatsConnection, concurrency: number): Promise<void> {
  const { streams, consumers } = await jetstreamManager(connection, { timeout: TRY_LIMIT });
  await streams.add({
    name: 'jobs',
    subjects: ['job.*'],
    num_replicas: REPLICAS,
    retention: RetentionPolicy.Workqueue,
  });
  await streams.add({
    name: 'results',
    subjects: ['result.>'],
    num_replicas: REPLICAS,
    max_age: nanos(1000 * DAY_IN_SECONDS),
    republish: { src: 'result.>', dest: 'stored.>' },
  });
  await consumers.add('jobs', {
    durable_name: NAME,
    ack_policy: AckPolicy.Explicit,
    ack_wait: nanos(STORE_TIMEOUT),
    max_ack_pending: concurrency,
  });
}

export async function jetStreamQueue({ url, access }: QueueOptions): Promise<TaskQueue> {
  const connection = await connect({ servers: url, ...natsAccess(access) });
  const client = jetstream(connection, { timeout: STORE_TIMEOUT });
  const store = (kind: 'job' | 'result', id: string, value: object): Promise<unknown> =>
    client.publish(`${kind}.${id}`, JSON.stringify(value), { msgID: id });
  return {
    async work(concurrency, resultOf) {
      await retried(() => createStreams(connection, concurrency));
      const handle = async (job: JsMsg): Promise<void> => {
        await store('result', idOf(job), resultOf(job.json()));
        job.ack();
      };
      const consumer = await client.consumers.get('jobs', NAME);
      return consumer.consume({ max_messages: concurrency, callback: (job) => void handle(job) });
    },
    async asker() {
      const waiting = new Map<string, (result: unknown) => void>();
      connection.subscribe('stored.*', {
        callback(_, result) {
          waiting.get(idOf(result))?.(result.json());
          waiting.delete(idOf(result));
        },
      });
      await connection.flush();
      return async (id, input) => {
        const result = new Promise((resolve) => waiting.set(id, resolve));
        await store('job', id, input);
        return result;
      };
    },
  };
}
