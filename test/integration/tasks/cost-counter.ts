/**
 * Counts the work of the thread that loads it, and takes commands from `cost-parties.ts`. Load it before the product.
 * It hooks only into JSON, SQLite and V8, so the product's inner parts can change freely.
 */
import { connect, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { DatabaseSync, StatementSync } from 'node:sqlite';
import { GCProfiler, getHeapStatistics, setFlagsFromString } from 'node:v8';
import { isMainThread } from 'node:worker_threads';

export type Party = 'shard' | 'thread' | 'worker' | 'asker';

/** The work since the previous reading. */
export interface Reading {
  jsonCalls: number;
  statements: number;
  /** Heap and buffers. */
  allocatedBytes: number;
}

if (isMainThread) {
  // Optimised code allocates less, and a busy machine compiles it later. So all code stays unoptimised.
  setFlagsFromString('--max-optimized-bytecode-size=0');
  setFlagsFromString('--no-maglev');
  // An idle thread would be collected after some seconds, and would have to build its caches again.
  setFlagsFromString('--no-memory-reducer');
  // Bytecode that was dropped would be compiled again, on the heap.
  setFlagsFromString('--no-flush-bytecode');
  // Otherwise buffers would be freed after the collection has reported its sizes.
  setFlagsFromString('--no-concurrent-array-buffer-sweeping');
}

const { parse, stringify } = JSON;
const counts: Reading = { jsonCalls: 0, statements: 0, allocatedBytes: 0 };
const hooks: { owner: object; name: string; hook: unknown }[] = [];

function replace(owner: object, name: string, hook: unknown): void {
  if (typeof Reflect.get(owner, name) !== 'function') throw new Error(`There is no ${name}() to count.`);
  Reflect.set(owner, name, hook);
  hooks.push({ owner, name, hook });
}

function countCalls(count: keyof Reading, owner: object, ...names: string[]): void {
  for (const name of names) {
    const original = Reflect.get(owner, name);
    replace(owner, name, function (this: unknown, ...args: unknown[]) {
      counts[count]++;
      return original.apply(this, args);
    });
  }
}

countCalls('jsonCalls', JSON, 'parse', 'stringify');

export function countStatements(): void {
  countCalls('statements', StatementSync.prototype, 'run', 'get', 'all', 'iterate');
  countCalls('statements', DatabaseSync.prototype, 'exec');
}

/** Buffers that move to another thread leave this one without a collection, and would seem never to have existed. */
export function countMovedBuffers(buffers: readonly unknown[]): void {
  for (const buffer of buffers) if (buffer instanceof ArrayBuffer) counts.allocatedBytes += buffer.byteLength;
}

function bytesInUse(): number {
  const { used_heap_size, external_memory } = getHeapStatistics();
  return used_heap_size + external_memory;
}

const collections = new GCProfiler();
collections.start();
let inUse = bytesInUse();

/** What was allocated is either still in use, or a collection has freed it. */
function read(): Reading {
  for (const { owner, name, hook } of hooks)
    if (Reflect.get(owner, name) !== hook) throw new Error(`The counter of ${name}() has been replaced.`);
  const reading = { ...counts };
  reading.allocatedBytes += bytesInUse() - inUse;
  for (const { beforeGC, afterGC } of collections.stop().statistics) {
    const [before, after] = [beforeGC.heapStatistics, afterGC.heapStatistics];
    reading.allocatedBytes += before.usedHeapSize - after.usedHeapSize;
    reading.allocatedBytes += before.externalMemory - after.externalMemory;
  }
  Object.assign(counts, { jsonCalls: 0, statements: 0, allocatedBytes: 0 });
  collections.start();
  inUse = bytesInUse();
  return reading;
}

/** Answers each line `[command, ...arguments]` with a line. `read` is always a command. The socket closes when the test ends. */
export function serve(party: Party, commands: Record<string, (...args: never[]) => unknown> = {}): Socket {
  const all: typeof commands = { ...commands, read };
  const socket = connect({ host: '127.0.0.1', port: Number(process.env.COST_PORT), noDelay: true });
  socket.write(`${stringify({ value: party })}\n`);
  createInterface(socket)
    .on('error', () => {})
    .on('line', async (line) => {
      const [command, ...args] = parse(line) as [string, ...never[]];
      try {
        socket.write(`${stringify({ value: await all[command](...args) })}\n`);
      } catch (error) {
        socket.write(`${stringify({ error: `${party}: ${(error as Error).stack}` })}\n`);
      }
    });
  return socket;
}
