/** A map that many clients share: a state of flowbus, or a bucket of NATS's key-value store. */
import { sdkOf } from './flowbus.js';
import { NAME } from './queue.js';

export interface KeyValues {
  /** Call it on one client, before any other method. */
  create(): Promise<unknown>;
  set(key: string, value: string): Promise<unknown>;
  /** Adds 1, and loses no other client's addition. */
  increment(key: string): Promise<unknown>;
  count(key: string): Promise<number>;
}

/** The code with which JetStream refuses a write at an outdated revision. */
const WRONG_LAST_SEQUENCE = 10071;

export async function flowbusValues(url: string): Promise<KeyValues> {
  // Agents without a name have one owner, and so share their states.
  const agent = await (await sdkOf(null)).connect(url);
  const state = agent.state({ capability: NAME }, NAME);
  return {
    create: () => agent.work(NAME, () => null),
    set: (key, value) => state.set(key, value),
    increment: (key) => state.update<number>(key, (old = 0) => old + 1),
    count: async (key) => (await state.get<number>(key)) ?? 0,
  };
}

export async function natsValues(url: string): Promise<KeyValues> {
  const [{ connect }, { Kvm }] = await Promise.all([
    import('@nats-io/transport-node'),
    import('@nats-io/kv'),
  ]);
  // The client of the store has a copy of its own of the core's types.
  const buckets = new Kvm((await connect({ servers: url })) as never);
  const bucket = await buckets.create(NAME, { history: 1, timeout: 60_000 });
  return {
    create: async () => {},
    set: (key, value) => bucket.put(key, value),
    // This is the loop that the store offers: read, write at that revision, and begin again after a conflict.
    async increment(key) {
      for (;;) {
        const entry = await bucket.get(key);
        try {
          return await bucket.put(key, String(Number(entry?.string() ?? 0) + 1), {
            previousSeq: entry?.revision ?? 0,
          });
        } catch (error) {
          if (Object(error).code !== WRONG_LAST_SEQUENCE) throw error;
        }
      }
    },
    count: async (key) => Number((await bucket.get(key))?.string() ?? 0),
  };
}
