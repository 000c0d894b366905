/** A process whose clients write to one shared map. Each has a connection of its own. */
import type { BusName } from '../buses/bus.js';
import { flowbusValues, type KeyValues, natsValues } from '../buses/key-values.js';
import { now } from '../clock.js';
import { serve } from './serve.js';

export interface Sharing {
  /** With 0, all clients add to one counter. Otherwise they set this many keys in turn. */
  keys: number;
  /** The writes that each client has in flight. */
  outstanding: number;
  payload: number;
}

const COUNTER = 'counter';

const clients: KeyValues[] = [];
/** The time of each write (ms) that has ended since the last `take`. */
const delays: number[] = [];
let begun = 0;
let load: Promise<unknown>;
let failure: unknown = null;
let isEnding = false;

const operations = {
  async connect({ bus, url, count }: { bus: BusName; url: string; count: number }): Promise<void> {
    while (clients.length < count) clients.push(await (bus === 'flowbus' ? flowbusValues : natsValues)(url));
    await clients[0].create();
  },
  begin({ keys, outstanding, payload }: Sharing): void {
    const value = 'x'.repeat(payload);
    const loop = async (client: KeyValues): Promise<void> => {
      while (!isEnding) {
        const [began, n] = [now(), begun++];
        await (keys === 0 ? client.increment(COUNTER) : client.set(`key-${n % keys}`, value));
        delays.push(now() - began);
      }
    };
    load = Promise.all(clients.flatMap((client) => Array.from({ length: outstanding }, () => loop(client))));
    load.catch((error: unknown) => {
      failure = error;
    });
  },
  take(): number[] {
    if (failure !== null) throw failure;
    return delays.splice(0);
  },
  /** Rejects if an addition was lost or doubled. */
  async finish({ keys }: Sharing): Promise<void> {
    isEnding = true;
    await load;
    const count = keys === 0 ? await clients[0].count(COUNTER) : begun;
    if (count !== begun) throw new Error(`The counter has ${count} after ${begun} additions.`);
  },
};

export type SharerOperations = typeof operations;

serve(operations);
