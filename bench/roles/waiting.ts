/** The role that fills three nodes with waiting tasks, kills their home, and then lets the suspended ones end. */
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import type { RunningTask } from '../../lib/client/index.js';
import { privateMemoryOf } from '../accounting.js';
import type { Credentials, StartOptions } from '../buses/bus.js';
import { startFlags } from '../buses/deployed.js';
import { now, sleep } from '../clock.js';
import type { Cluster } from '../failover/cluster.js';
import { agentOn, flowbus, soundNodes, urlsOf } from '../failover/flowbus.js';
import { accountOf, type Run } from '../scenario.js';
import { startCluster, stopCluster } from './own-cluster.js';
import { serve } from './serve.js';

const TO = { capability: 'bench' };
/** A task with these options never runs, so only the steps of the batch are counted. */
const LATER = { delay: 86_400_000, waitForWorker: true };
const TENANTS = 100;
/** So many further capabilities are called. The killed node is the home of about a third. */
const PROBED = 20;
/** The worker's concurrency, and the number of the asker's calls in flight. */
const AT_ONCE = 64;
/** A sleep ends so long after the rest, and the kill comes a second before that (ms). */
const SLEEP_AFTER_REST = 5000;
const KILL_BEFORE_WAKE = 1000;
/** Milliseconds between two readings of memory, or of a task's state. */
const POLL_INTERVAL = 200;

export interface WaitingPlan extends StartOptions {
  suspended: number;
  checkpoints: number;
  payload: number;
  limited?: boolean;
  queued: number;
  capabilities: number;
  /** The seconds of rest before memory is read. */
  seconds: number;
}

async function inParallel<T, R>(items: readonly T[], run: (item: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  const queue = items.entries();
  const loop = async (): Promise<void> => {
    for (const [at, item] of queue) results[at] = await run(item);
  };
  await Promise.all(Array.from({ length: AT_ONCE }, loop));
  return results;
}

const upTo = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

/** Takes the journals out of the system's cache, as some hours of waiting would. */
function cool(folder: string): void {
  const drop = ['-exec', 'dd', 'if={}', 'iflag=nocache', 'count=0', 'status=none', ';'];
  execFileSync('find', [folder, '-name', '*.journal', ...drop]);
}

/** The numbers of the three nodes by their roles, once the standby is filled. */
function rolesIn(cluster: Cluster, ca: string): Promise<{ home: number; copy: number; standby: number }> {
  return cluster.until(async () => {
    const nodes = await soundNodes(cluster.ports, ca);
    if (nodes === undefined || nodes.some(({ cold }) => cold)) return undefined;
    const home = nodes.findIndex(({ mailboxes }) => mailboxes);
    const copy = nodes.findIndex(({ copies }) => copies);
    return { home, copy, standby: nodes.findIndex((_, node) => node !== home && node !== copy) };
  });
}

const operations = {
  async measure({ credentials, ...plan }: WaitingPlan & { credentials: Credentials }): Promise<Run> {
    const { ca } = credentials;
    const cluster = await startCluster(flowbus(startFlags(plan), credentials), 'kill');
    const urls = await urlsOf(cluster, ca);
    const [asker, worker] = [await agentOn(urls, 'asker', ca), await agentOn(urls, 'worker', ca)];

    const memoryOf = (node: number): number | null => {
      const pid = cluster.pidOf(node);
      return pid === undefined ? null : privateMemoryOf(pid);
    };
    let memoryPeak = 0;
    const watch = setInterval(() => {
      for (const node of urls.keys()) memoryPeak = Math.max(memoryPeak, memoryOf(node) ?? 0);
    }, POLL_INTERVAL);

    // Random text, because a checkpoint that compresses well would take less room.
    const filler = randomBytes(plan.payload).toString('base64').slice(0, plan.payload);
    let stepsRun = 0;
    /** Returns whether each checkpoint has come back as it was stored. */
    async function draft(task: RunningTask): Promise<boolean | number> {
      if (task.id === 'sleeper') return task.sleep('nap', new Date(task.json<number>())).then(now);
      let isIntact = true;
      for (let step = 0; step < plan.checkpoints; step++) {
        const text = `${task.id} ${step} ${filler}`;
        const stored = await task.step(`step ${step}`, () => {
          stepsRun++;
          return text;
        });
        isIntact &&= stored === text;
      }
      await task.ask('Go on?');
      return isIntact;
    }
    const limitsOf = (n: number) =>
      plan.limited && { key: `key-${n}`, tenant: `tenant-${n % TENANTS}`, tenantConcurrency: AT_ONCE };
    await asker.task(TO, 'first', LATER);
    const { home, copy, standby } = await rolesIn(cluster, ca);
    const tasks = await inParallel(upTo(plan.suspended), (n) =>
      asker.task(TO, n, { waitForWorker: true, ...limitsOf(n) }),
    );
    const work = () =>
      worker.work(TO.capability, draft, { durable: true, suspendAfter: 0, concurrency: AT_ONCE });
    const working = await work();
    for (const task of tasks)
      for (await task.refresh(); !task.suspended; await task.refresh()) await sleep(POLL_INTERVAL);
    if (plan.queued > 0) await working.stop();
    await inParallel(upTo(plan.queued), (n) => asker.task(TO, n, { waitForWorker: true }).then(() => {}));
    const others = upTo(plan.capabilities).map((n) => ({ capability: `c${n}` }));
    await inParallel(others, (to) => asker.task(to, 'first', LATER));

    await rolesIn(cluster, ca);
    const wakeAt = Date.now() + plan.seconds * 1000 + SLEEP_AFTER_REST;
    const sleeper = plan.queued > 0 ? null : await asker.task(TO, wakeAt, { id: 'sleeper' });
    await sleep(plan.seconds * 1000);
    const [memoryHome, memoryCopy, memoryStandby] = [home, copy, standby].map(memoryOf);

    for (const node of urls.keys()) cool(cluster.dataDirOf(node));
    await sleep(Math.max(0, wakeAt - KILL_BEFORE_WAKE - Date.now()));
    const killedAt = now();
    await cluster.hit(home);
    await Promise.all([TO, ...others.slice(-PROBED)].map((to) => asker.task(to, 'probe', LATER)));
    const pause = now() - killedAt;
    const wakeAfterPause = sleeper && Math.max(0, (await sleeper.result()).json<number>() - killedAt - pause);
    await sleep(plan.seconds * 1000);
    const memoryNewHome = memoryOf(copy);

    if (plan.queued > 0 && tasks.length > 0) await work();
    const areIntact = await inParallel(tasks, async (task) => {
      await task.answer('yes');
      return (await task.result()).json<boolean>();
    });
    clearInterval(watch);
    return {
      values: { memoryHome, memoryCopy, memoryStandby, pause, wakeAfterPause, memoryNewHome, memoryPeak },
      account: {
        ...accountOf(plan.suspended, [areIntact.filter(Boolean).length]),
        repeated: stepsRun - plan.suspended * plan.checkpoints,
      },
      notes: [],
    };
  },
};

export type WaitingOperations = typeof operations;

serve(operations, stopCluster);
