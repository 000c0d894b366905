/**
 * The role that loads a broker for `crowded`. Its agents stand for programs on other machines, so it runs at
 * the lowest priority.
 */
import { now, sleep } from '../clock.js';
import { Crowd, type CrowdSize } from '../crowd.js';
import { lowerPriority } from './low-priority.js';
import { serve } from './serve.js';

lowerPriority();

let crowd: Crowd;

const operations = {
  /** Keeps a core busy, and leaves the broker alone. */
  spin(ms: number): void {
    for (const end = now() + ms; now() < end; );
  },

  fill({ url, size }: { url: string; size: CrowdSize }): Promise<void> {
    crowd = new Crowd(url, size);
    return crowd.fill();
  },

  /** `every` is the time between two visits (ms). */
  async visit({ count, every }: { count: number; every: number }): Promise<void> {
    await Promise.all(Array.from({ length: count }, (_, i) => sleep(i * every).then(() => crowd.visit(i))));
  },

  addExpiring: ({ count, ms }: { count: number; ms: number }): Promise<void> => crowd.addExpiring(count, ms),

  addBallast: (bytes: number): Promise<string[]> => crowd.addBallast(bytes),
};

export type CrowdOperations = typeof operations;

serve(operations);
