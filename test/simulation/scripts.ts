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
/**
 * A durable handler also does these.
 * - `step`, `fork`: one step, or three in parallel. `stream`: a step that writes text.
 * - `flake`: a step that throws once, and tries again. `catch`: one that always throws, and the handler goes on.
 * - `urge`, `plead`: a question with a timeout. The asker ignores the second kind.
 * - `overlap`: a sleep beside a question. `juggle`: a long step beside a short one and its question.
 * - `note`: the handler waits for a note. Subtasks get none.
 * - `promise`, `hurry`: the handler waits for a promise, without or with a timeout. Nobody resolves those of subtasks.
 */
const DURABLE_MOVES = {
  ...MOVES,
  progress: 1,
  subtask: 3,
  step: 3,
  fork: 1.5,
  stream: 2,
  flake: 0.5,
  catch: 0.5,
  sleep: 3,
  urge: 1,
  plead: 1,
  overlap: 1,
  juggle: 1,
  note: 1.5,
  promise: 1.5,
  hurry: 1.5,
};
export type Move = Exclude<keyof typeof DURABLE_MOVES, 'subtask'> | Script;

/** The payload of a task. A script among its moves is a subtask, and the handler awaits all of them at its end. */
export interface Script {
  /** A capability, or a number that stands for a worker. */
  readonly to: string | number;
  readonly retries: boolean;
  /** The time after each move, or that of each step of a durable handler (ms). */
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
  /** That run ignores the checkpoints. */
  readonly isFresh?: boolean;
}

const MAX_DEPTH = 2;
const PAUSE = [5, 6000] as const;
const WAIT = [5, 30_000] as const;

export function drawWish(random: Random, priorities: readonly Priority[], isDurable: boolean): Wish {
  const end = random.weighted({ itself: 6, cancel: 2, deadline: 1 });
  const wait = (): number => Math.ceil(random.magnitude(...WAIT));
  return {
    script: drawScript(random, 0, end !== 'itself', isDurable),
    priority: random.pick(priorities),
    ...(random.chance(0.3) && { key: random.pick(KEYS) }),
    ...(end === 'cancel' && { cancelAfter: wait() }),
    ...(end === 'deadline' && { deadline: wait() }),
    followAfter: wait(),
    runsAgain: end !== 'cancel' && random.chance(0.3),
    ...(isDurable && { isFresh: random.chance(0.3) }),
  };
}

/** Only a task that a cancel, a deadline or its parent's failure will end may stall. */
function drawScript(random: Random, depth: number, isDoomed: boolean, isDurable: boolean): Script {
  const length = random.below(isDurable ? 10 : 7);
  const names = Array.from({ length }, () =>
    isDurable ? random.weighted(DURABLE_MOVES) : random.weighted(MOVES),
  );
  const moves = names
    .filter((name) => (name === 'stall' ? isDoomed : name !== 'subtask' || depth < MAX_DEPTH))
    .filter((name) => (name !== 'note' && name !== 'promise') || depth === 0)
    .map((name) =>
      name === 'subtask'
        ? drawScript(random, depth + 1, isDoomed || names.includes('throw'), isDurable)
        : name,
    );
  const script = {
    to: random.chance(0.15) ? random.below(60) : random.pick(CAPABILITIES),
    retries: random.chance(0.7),
    pause: Math.ceil(random.magnitude(...PAUSE)),
    moves,
  };
  // A parent that needs another attempt or a wake to fail may find every slot taken by children that stall.
  return isDoomed || !(isDurable || script.retries || names.includes('later'))
    ? script
    : withoutStalls(script);
}

export function withoutStalls(script: Script): Script {
  const moves = script.moves.filter((move) => move !== 'stall');
  return { ...script, moves: moves.map((move) => (typeof move === 'string' ? move : withoutStalls(move))) };
}

/** The text that a durable handler writes with the move at this place. */
export function wordsOf(move: Move, at: number): string {
  return move === 'write' || move === 'stream' ? `<${at}>` : '';
}

export function textOf({ moves }: Script): string {
  return moves.map(wordsOf).join('');
}

export function describeWish({ script, ...terms }: Wish): string {
  return `${describeScript(script)} ${JSON.stringify(terms)}`;
}

function describeScript({ to, retries, pause, moves }: Script): string {
  const list = moves.map((move) => (typeof move === 'string' ? move : describeScript(move))).join(', ');
  return `(${typeof to === 'string' ? to : `worker ${to}`}${retries ? ' with retry' : ''}, every ${pause} ms: ${list})`;
}
