/** What an asker wants of a task, and what its handler does. A seed draws both. */
import type { Priority } from '../../lib/wire/frame.js';
import type { Random } from './random.js';
import { KEYS } from './topics.js';

export const CAPABILITIES = ['review', 'build'] as const;

/**
 * One thing that a handler does.
 * - `later`, `stumble`: the first attempt that gets here puts the task off, or throws.
 * - `throw`: every attempt throws.
 * - `block`: the first attempt blocks its process beyond the lease, and then goes on.
 * - `stall`: the handler waits for its signal.
 */
const MOVES = {
  write: 8,
  progress: 3,
  ask: 2,
  subtask: 2,
  later: 1,
  stumble: 1,
  throw: 0.4,
  block: 0.05,
  stall: 1,
};
export type Move = Exclude<keyof typeof MOVES, 'subtask'> | Script;

/** The payload of a task. A script among its moves is a subtask, and the handler awaits all of them at its end. */
export interface Script {
  /** A capability, or a number that stands for a worker. */
  readonly to: string | number;
  readonly retries: boolean;
  /** The time after each move (ms). */
  readonly pause: number;
  readonly moves: readonly Move[];
}

/** Times are in ms, and count from the ask. */
export interface Wish {
  readonly script: Script;
  readonly priority: Priority;
  readonly key?: string;
  readonly deadline?: number;
  readonly cancelAfter?: number;
  /** Two followers begin at once, and two after this time. One of each pair is live. */
  readonly followAfter: number;
  /** If the task fails, the asker runs it once more. */
  readonly runsAgain: boolean;
}

const MAX_DEPTH = 2;
const PAUSE = [5, 6000] as const;
const WAIT = [5, 30_000] as const;

export function drawWish(random: Random, priorities: readonly Priority[]): Wish {
  const end = random.weighted({ itself: 6, cancel: 2, deadline: 1 });
  const wait = (): number => Math.ceil(random.magnitude(...WAIT));
  return {
    script: drawScript(random, 0, end !== 'itself'),
    priority: random.pick(priorities),
    ...(random.chance(0.3) && { key: random.pick(KEYS) }),
    ...(end === 'cancel' && { cancelAfter: wait() }),
    ...(end === 'deadline' && { deadline: wait() }),
    followAfter: wait(),
    runsAgain: end !== 'cancel' && random.chance(0.3),
  };
}

/** Only a task that a cancel, a deadline or its parent's failure will end may stall. */
function drawScript(random: Random, depth: number, isDoomed: boolean): Script {
  const names = Array.from({ length: random.below(7) }, () => random.weighted(MOVES));
  const moves = names
    .filter((name) => (name === 'stall' ? isDoomed : name !== 'subtask' || depth < MAX_DEPTH))
    .map((name) =>
      name === 'subtask' ? drawScript(random, depth + 1, isDoomed || names.includes('throw')) : name,
    );
  const script = {
    to: random.chance(0.15) ? random.below(60) : random.pick(CAPABILITIES),
    retries: random.chance(0.7),
    pause: Math.ceil(random.magnitude(...PAUSE)),
    moves,
  };
  // A parent that needs another attempt to fail may find every slot taken by children that stall.
  return isDoomed || !(script.retries || names.includes('later')) ? script : withoutStalls(script);
}

function withoutStalls(script: Script): Script {
  const moves = script.moves.filter((move) => move !== 'stall');
  return { ...script, moves: moves.map((move) => (typeof move === 'string' ? move : withoutStalls(move))) };
}

export function describeWish({ script, ...terms }: Wish): string {
  return `${describeScript(script)} ${JSON.stringify(terms)}`;
}

function describeScript({ to, retries, pause, moves }: Script): string {
  const list = moves.map((move) => (typeof move === 'string' ? move : describeScript(move))).join(', ');
  return `(${typeof to === 'string' ? to : `worker ${to}`}${retries ? ' with retry' : ''}, every ${pause} ms: ${list})`;
}
