/** Decides what a key of a state held at the cut of a fork. Only the writes of tasks can be undone. */
import { ADDRESS_DIGITS } from '../../../lib/wire/task.js';
import type { Cut } from '../forks/cut.js';
import type { Slot } from './state-map.js';
import type { Write } from './write.js';

export type Undoes = (write: Write) => boolean;

/** Whether the source or a task below it has made the write. An earlier task may have had the same address. */
export function isOfTree({ state, at }: Write, address: string, since: number): boolean {
  return state.by?.root === address.slice(0, ADDRESS_DIGITS) && at >= since;
}

/** The fork repeats the writes of which it has no record. Those of other trees count by their time. */
export function undoingAt({ source, at, checkpoints, subtasks, isDurable }: Cut): Undoes {
  return (write) => {
    const { by } = write.state;
    if (by === undefined) return false;
    if (!isOfTree(write, source.address, source.createdAt)) return write.at >= at;
    if (by.subtask !== undefined) return !subtasks.has(by.subtask);
    return by.checkpoint === undefined ? !isDurable || write.at >= at : !checkpoints.has(by.checkpoint);
  };
}

/** The latest write that stays. Null if the key had no value, and undefined if that write is no longer kept. */
export function rewound(slot: Slot<Write>, undoes: Undoes): Write | null | undefined {
  for (const write of historyOf(slot)) if (!write || !undoes(write)) return write;
}

/** Whether an update that stays has built on a write that is undone. No value of the key then fits the cut. */
export function isTangled(slot: Slot<Write>, undoes: Undoes): boolean {
  let hasStayed = false;
  for (const write of historyOf(slot)) {
    if (!write) break;
    if (undoes(write)) {
      if (hasStayed) return true;
    } else if (write.state.by?.isUpdate) hasStayed = true;
    else break;
  }
  return false;
}

/** Newest first. It ends with a write of an asker, or like `rewound` with null or undefined. */
function* historyOf({ current, writes }: Slot<Write>): Generator<Write | null | undefined> {
  let write: Write | null | undefined = current;
  yield write;
  const byVersion = new Map(writes.values().map((one) => [one.state.version, one]));
  while (write?.state.by !== undefined) {
    const { follows }: { follows: number } = write.state.by;
    write = follows === 0 ? null : byVersion.get(follows);
    yield write;
  }
}
