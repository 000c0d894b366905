/** Halts all processes of a node for a moment, by signals. It needs Linux, and nothing of the node's release. */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync } from 'node:fs';
import { FlowbusError } from '../../lib/errors.js';
import { sleep } from '../../lib/repeating.js';
import { isDead, thisProcess } from '../../shards/base/memory/owner.js';
import { ownerIn } from '../../shards/stored/journal/lock.js';

/** Half of the least `failoverAfter` (ms). */
export const LONGEST_PAUSE = 1000;
/** A process of its own lets the node go on, also if this one hangs or is killed. */
const GUARD = `while sleep ${LONGEST_PAUSE / 1000}; kill -0 $PPID; do kill -CONT "$@"; done; kill -CONT "$@"`;

/** A process that has ended counts as halted. */
function statusOf(pid: number): { isHalted: boolean; parent: number } {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
    const [state, parent] = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return { isHalted: 'TZ'.includes(state), parent: Number(parent) };
  } catch {
    return { isHalted: true, parent: 0 };
  }
}

const areHalted = (pids: readonly number[]): boolean => pids.every((pid) => statusOf(pid).isHalted);

/** The primary and its engines, or none if the node does not run. */
function processesIn(dataDir: string): number[] {
  const owner = ownerIn(dataDir);
  if (owner?.pid === undefined || isDead(owner)) return [];
  if (owner.namespace !== thisProcess().namespace)
    throw new FlowbusError(
      'BACKUP_FAILED',
      `the node of ${dataDir} runs in a container, and cannot be paused`,
    );
  const all = readdirSync('/proc').map(Number).filter(Number.isInteger);
  return [owner.pid, ...all.filter((pid) => statusOf(pid).parent === owner.pid)];
}

function signal(pids: readonly number[], name: NodeJS.Signals): void {
  for (const pid of pids)
    try {
      process.kill(pid, name);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
    }
}

export class Pause {
  readonly #dataDir: string;
  #pids: number[] = [];
  #guard: ChildProcess | null = null;
  #hasHalted = false;

  constructor(dataDir: string) {
    this.#dataDir = dataDir;
  }

  async begin(): Promise<void> {
    this.#pids = processesIn(this.#dataDir);
    const words = ['-c', GUARD, 'sh', ...this.#pids.map(String)];
    const guard = spawn('sh', words, { detached: true, stdio: 'ignore' });
    await once(guard, 'spawn');
    this.#guard = guard;
    signal(this.#pids, 'SIGSTOP');
    // A process that waits for its disk halts only afterwards.
    for (const end = performance.now() + LONGEST_PAUSE; performance.now() < end; await sleep(1)) {
      this.#hasHalted = areHalted(this.#pids);
      if (this.#hasHalted) return;
    }
  }

  /** Lets the node go on. Returns whether it has stood still since `begin` resolved. */
  end(): boolean {
    if (this.#guard === null) return false;
    const hasHeld = this.#hasHalted && areHalted(processesIn(this.#dataDir));
    signal(this.#pids, 'SIGCONT');
    signal([-this.#guard.pid!], 'SIGKILL');
    this.#guard = null;
    return hasHeld;
  }
}
