/**
 * Replaces Node's clocks, timers, random numbers and network with simulated ones. Import this file before any
 * flowbus module, because modules keep the functions that they see while loading. Outside a run, the
 * replacements call Node's originals.
 */
import crypto from 'node:crypto';
import { syncBuiltinESMExports } from 'node:module';
import net from 'node:net';
import type { Duplex } from 'node:stream';
import promises from 'node:timers/promises';
import { Random } from './random.js';
import type { Task, World } from './world.js';

/** Opens a connection to a port of the machine that the nodes share. */
export type Connect = (port: number) => Duplex;

/** The real time (ms). */
export const realTime = performance.now.bind(performance);

interface Running {
  world: World;
  connect: Connect;
  chance: Random;
  /**
   * Secrets have their own random series, because flowbus draws session names in advance and carries unused
   * ones into the next run. Two runs with the same seed can therefore differ, but only in the bytes of
   * secrets.
   */
  secrets: Random;
  nonces: Random;
}

let running: Running | null = null;

const { setImmediate: nextCycle } = globalThis;

/**
 * Calls `run` with `world` replacing the machine, and resolves with its result. The call comes straight from
 * the event loop, because code inside a promise callback cannot run other promise callbacks.
 */
export function inWorld<T>(world: World, connect: Connect, run: () => T): Promise<T> {
  return new Promise((resolve, reject) => {
    nextCycle(() => {
      const { seed } = world;
      running = {
        world,
        connect,
        chance: new Random(seed, 'Math.random'),
        secrets: new Random(seed, 'secrets'),
        nonces: new Random(seed, 'nonces'),
      };
      try {
        resolve(run());
      } catch (error) {
        reject(error);
      } finally {
        running = null;
      }
    });
  });
}

type AnyFunction = (...args: never[]) => unknown;

/** Replaces `owner[name]` by `simulated` while a world runs. */
function replace<O extends object, K extends keyof O>(
  owner: O,
  name: K,
  simulated: (running: Running, ...args: Parameters<Extract<O[K], AnyFunction>>) => unknown,
): void {
  const original = owner[name] as AnyFunction;
  const both = function (this: unknown, ...args: never[]): unknown {
    return running === null ? original.apply(this, args) : simulated(running, ...(args as never));
  };
  owner[name] = Object.assign(both, original) as O[K];
}

function stop(_running: Running, timer: unknown): void {
  if (timer != null) (timer as Task).isOff = true;
}

replace(globalThis, 'setTimeout', ({ world }, run, ms, ...args) =>
  world.after(Math.max(1, Number(ms) || 0), () => run(...args)),
);
replace(globalThis, 'setInterval', ({ world }, run, ms, ...args) => {
  const interval = Math.max(1, Number(ms) || 0);
  return world.after(interval, () => run(...args), world.process, interval);
});
replace(globalThis, 'setImmediate', ({ world }, run, ...args) => world.soon(() => run(...args)));
replace(globalThis, 'clearTimeout', stop);
replace(globalThis, 'clearInterval', stop);
replace(globalThis, 'clearImmediate', stop);

replace(
  promises,
  'setImmediate',
  ({ world }, value) => new Promise((resolve) => world.soon(() => resolve(value))),
);
replace(promises, 'setTimeout', ({ world }, ms, value) => {
  return new Promise((resolve) => world.after(Math.max(1, Number(ms) || 0), () => resolve(value)));
});

replace(performance, 'now', ({ world }) => world.look());
replace(Date, 'now', ({ world }) => Math.floor(world.timeOfDay()));
replace(process, 'hrtime', ({ world }) => {
  const now = world.look();
  return [Math.floor(now / 1000), Math.floor((now % 1000) * 1e6)];
});
replace(process.hrtime, 'bigint', ({ world }) => BigInt(Math.round(world.look() * 1e6)));
// The real processor time belongs to no simulated process, and shards would ask the system for it in most turns.
replace(process, 'cpuUsage', () => ({ user: 0, system: 0 }));

replace(Math, 'random', ({ chance }) => chance.next());
replace(globalThis.crypto, 'getRandomValues', ({ nonces }, array) => {
  const { buffer, byteOffset, byteLength } = array as Uint8Array;
  nonces.fill(new Uint8Array(buffer, byteOffset, byteLength));
  return array;
});
replace(crypto, 'randomFillSync', ({ secrets }, array) => {
  secrets.fill(array as Uint8Array);
  return array;
});
replace(crypto, 'randomBytes', ({ secrets }, size) => {
  const bytes = Buffer.alloc(size as number);
  secrets.fill(bytes);
  return bytes;
});
replace(crypto, 'randomUUID', ({ secrets }) => {
  const digits = Array.from({ length: 32 }, () => secrets.below(16).toString(16)).join('');
  return digits.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, '$1-$2-$3-$4-$5');
});

const toPort = ({ connect }: Running, options: unknown): Duplex =>
  connect(Number((options as { port: unknown }).port));
replace(net, 'connect', toPort);
replace(net, 'createConnection', toPort);
syncBuiltinESMExports();
