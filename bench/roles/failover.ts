/** The role that starts a cluster, runs its clients, and lets one fault hit its home or leader. */
import type { Credentials } from '../buses/bus.js';
import { startFlags } from '../buses/deployed.js';
import { now, sleep } from '../clock.js';
import type { Fault } from '../failover/cluster.js';
import { flowbus } from '../failover/flowbus.js';
import { jetstream } from '../failover/jetstream.js';
import { type Call, longestPause, makeCalls } from '../failover/load.js';
import { accountOf, type Run } from '../scenario.js';
import type { Setup } from '../stage.js';
import { startCluster, stopCluster } from './own-cluster.js';
import { serve } from './serve.js';

/** JetStream has no tasks, so they are kept to a small extra load. */
const PUBLISHES_PER_TASK = 10;
/** An acked message counts as lost if it has not arrived after this time (ms), which outlasts a lease. */
const DELIVERY_LIMIT = 60_000;

interface Plan {
  setup: Setup;
  credentials: Credentials;
  fault: Fault;
  rate: number;
  warmup: number;
  seconds: number;
}

function runOf(all: readonly Call[], hit: number, from: number, cpuPerCall: number): Run {
  const calls = all.filter(({ ended }) => ended >= from);
  const errors = calls.flatMap(({ error }) => error ?? []);
  const [pauseThere, one, other] = [0, 1, 2].map((step) => longestPause(calls, (hit + step) % 3, from));
  return {
    values: {
      calls: calls.length,
      failed: errors.length,
      succeeded: 100 - (100 * errors.length) / calls.length,
      pauseElsewhere: one === null || other === null ? null : Math.max(one, other),
      pauseThere,
      slowest: calls.reduce((most, { due, ended }) => Math.max(most, ended - due), 0),
      cpuPerCall,
    },
    account: accountOf(0, []),
    notes: [...new Set(errors)].map((error) => `calls failed with ${error}`),
  };
}

const operations = {
  /** Returns a run for each kind of call. */
  async measure({ setup, credentials, fault, rate, warmup, seconds }: Plan): Promise<Record<string, Run>> {
    const contestant =
      setup.bus === 'flowbus'
        ? flowbus(startFlags(setup), credentials)
        : jetstream(setup.program ?? 'nats-server', credentials);
    const cluster = await startCluster(contestant, fault);
    const arrived = new Set<number>();
    const callers = await contestant.connect(cluster, (n) => arrived.add(n));
    await cluster.leader();

    let end = Number.POSITIVE_INFINITY;
    const publishing = makeCalls(callers.publishes, rate, () => end);
    const asking = callers.tasks && makeCalls(callers.tasks, rate / PUBLISHES_PER_TASK, () => end);
    await sleep(warmup * 1000);
    const hit = await cluster.leader();
    const [from, cpuBefore] = [now(), cluster.cpu()];
    await cluster.hit(hit);
    end = Math.max(now(), from + seconds * 1000);
    const [published, asked] = await Promise.all([publishing, asking]);
    const calls = [...published, ...(asked ?? [])].filter(({ ended }) => ended >= from);
    const cpuPerCall = (1000 * (cluster.cpu() - cpuBefore)) / calls.length;
    const publishes = runOf(published, hit, from, cpuPerCall);
    // Only flowbus's deliveries are checked. Waiting for JetStream's redeliveries would add nothing to the table.
    if (asked === undefined) return { publishes };

    // Delivery is at least once, so a repeat is no failure here.
    const acked = published.filter(({ error }) => error === null);
    const received = (): number => acked.filter(({ n }) => arrived.has(n)).length;
    for (const limit = now() + DELIVERY_LIMIT; received() < acked.length && now() < limit;) await sleep(100);
    publishes.account = accountOf(acked.length, [received()]);
    return { tasks: runOf(asked, hit, from, cpuPerCall), publishes };
  },
};

export type FailoverOperations = typeof operations;

serve(operations, stopCluster);
