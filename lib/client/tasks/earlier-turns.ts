/**
 * `RunningTask.turns()`: the turns before the task of one attempt. A durable handler stores only which turns it got, in a
 * few bytes. A replay reads those again, or stops.
 */
import type { FlowbusError } from '../../errors.js';
import { COPIED_TURNS, TURNS } from '../../wire/checkpoint-names.js';
import { ADDRESS_DIGITS, type Parent, type TaskRecord, type TurnPage } from '../../wire/task.js';
import { fromBase64, utf8 } from '../../wire/text.js';
import type { Asker } from './asker.js';
import { dataOf, exactDataOf, type TaskInput } from './bodies.js';
import type { Durable } from './durable/durable.js';
import { onBehalf } from './on-behalf.js';
import type { TaskParts } from './task.js';
import {
  DEFAULT_LIMIT,
  type Gap,
  latest,
  type ReadTurn,
  readEach,
  readListed,
  type Turn,
  type Turns,
  withGaps,
} from './turns.js';

/**
 * The value of the checkpoint, which the Python client shares. It stands for the latest `count` of the turns that ended
 * before `until` or are among `late`. A reference for each turn would make a long chat grow with the square of its length.
 */
interface Choice {
  readonly count: number;
  readonly until: number;
  /** The digits of their addresses. */
  readonly late: readonly string[];
  readonly checksum: number;
  readonly gaps?: readonly Gap[] | undefined;
}

/** Release 0.4.0 has stored each turn like this. The text of bytes is base64. */
type CopiedPayload = [encoding: TaskInput['encoding'], text: string];
type CopiedTurn = [input: CopiedPayload, result: CopiedPayload | null, state?: TaskRecord['state']];

/** Each call gives new values, so a handler may change them. */
type MakeTurns = () => Turns;

const ENDS = ['done', 'failed', 'cancelled'] as const;

export class EarlierTurns {
  readonly #parts: TaskParts;
  readonly #durable: Durable | null;
  /** By the options of the call. */
  readonly #known = new Map<string, Promise<MakeTurns>>();
  #failures = 0;

  constructor(asker: Asker, turnOf: Parent, durable: Durable | null) {
    const { line, bodies, sharing, report, listPatience } = asker;
    this.#parts = {
      line: onBehalf(line, { turnOf }),
      bodies,
      sharing,
      report,
      listPatience,
      newName: () => asker.newName(),
    };
    this.#durable = durable;
  }

  async latest(limit: number | undefined, all: boolean): Promise<Turns> {
    const key = (limit ?? DEFAULT_LIMIT) + (all ? ' all' : '');
    // A step that threw keeps its name, so the read after a failure needs another.
    const load = (): Promise<MakeTurns> =>
      this.#load(this.#failures === 0 ? key : `${key} ${this.#failures}`, limit, all).catch((error) => {
        this.#failures++;
        this.#known.delete(key);
        throw error;
      });
    return (await this.#known.getOrInsertComputed(key, load))();
  }

  async #load(key: string, limit: number | undefined, all: boolean): Promise<MakeTurns> {
    const durable = this.#durable;
    let read: Turns<ReadTurn> | undefined;
    const choose = async (): Promise<Choice> => {
      const listed = await latest(this.#parts, listOf(all), limit);
      read = await readListed(this.#parts, listed);
      return choiceOf(read, (listed.first as TurnPage).completeUntil);
    };
    const hasCopies = durable?.replay.checkpoints.has(COPIED_TURNS + key);
    // A stored task may have the same turns in both forms, if a worker of 0.4.0 once resumed it.
    if (hasCopies) durable!.replay.reach([TURNS + key]);
    const name = (hasCopies ? COPIED_TURNS : TURNS) + key;
    const stored = (await (durable?.steps.call({ name, fn: choose }) ?? choose())) as Choice | CopiedTurn[];
    if (Array.isArray(stored)) return () => stored.map(turnOfCopy);
    const turns =
      read ?? (await durable!.idleness.work(() => durable!.fetching(this.#readAgain(stored, all))));
    return () =>
      withGaps(
        turns.map((turn) => turnOf(turn, all)),
        stored.gaps,
      );
  }

  /** Rejects with REPLAY_DIVERGED. */
  async #readAgain({ count, until, late, checksum }: Choice, all: boolean): Promise<ReadTurn[]> {
    if (count === 0) return [];
    // The first run has had no error here, so a replay waits for a silent node.
    const parts = { ...this.#parts, listPatience: () => Number.POSITIVE_INFINITY };
    const wasGiven = (turn: TaskRecord): boolean => turn.endedAt! < until || late.includes(digitsOf(turn));
    const { records } = await latest(parts, listOf(all), count, wasGiven);
    const turns = await readEach(parts, records).catch((error: FlowbusError) => {
      if (error.code === 'PAYLOAD_GONE') return [];
      throw error;
    });
    if (checksumOf(turns) === checksum) return turns;
    throw this.#durable!.guard.stop(
      'A turn that the handler got from task.turns() has since been deleted, evicted or run again.',
      'Otherwise cancel the task, or retry it with fresh, which repeats its steps.',
    );
  }
}

function listOf(all: boolean): Parameters<typeof latest>[1] {
  return { filter: { states: all ? ENDS : ['done'] }, turns: true };
}

function choiceOf(turns: Turns<ReadTurn>, until: number): Choice {
  const late = turns.flatMap(({ task }) => (task.endedAt! < until ? [] : digitsOf(task)));
  return {
    count: turns.length,
    until,
    late,
    checksum: checksumOf(turns),
    ...(turns.gaps && { gaps: turns.gaps }),
  };
}

function digitsOf({ address }: TaskRecord): string {
  return address.slice(0, ADDRESS_DIGITS);
}

/** An address is a hash, and a task that runs again gets another `endedAt`. The sum of 1,000 turns is still exact. */
function checksumOf(turns: readonly ReadTurn[]): number {
  return turns.reduce(
    (sum, { task }) => sum + Number.parseInt(task.address.slice(0, 10), 16) + task.endedAt!,
    0,
  );
}

function turnOf({ task: { id, state }, input, result }: ReadTurn, all: boolean): Turn {
  const copyOf = ({ encoding, payload }: TaskInput): unknown =>
    exactDataOf({ encoding, payload: new Uint8Array(payload) });
  return { id, input: copyOf(input), result: result && copyOf(result), ...(all && { state }) };
}

/** It has no id, as in its first run, whose prompt may hold whole turns. */
function turnOfCopy([input, result, state]: CopiedTurn): Turn {
  const restored = ([encoding, text]: CopiedPayload): unknown =>
    dataOf(encoding, encoding === 'text' || encoding === 'json' ? utf8(text) : fromBase64(text)!);
  return {
    input: restored(input),
    result: result ? restored(result) : undefined,
    ...(state && { state }),
  } as Turn;
}
