/**
 * A worker can make some steps without end, so a task keeps only the newest. They form two streams with limits of their own,
 * because progress must not evict text.
 */
import { MAX_STREAM_BYTES, type StepKind } from '../../../lib/wire/task.js';

export type StreamName = 'text' | 'reports';

/** The steps that begin and end a run leave in order with the text. Otherwise a reader would join the text of two attempts. */
export const STREAM_OF: Readonly<Partial<Record<StepKind, StreamName>>> = {
  text: 'text',
  begin: 'text',
  later: 'text',
  interrupted: 'text',
  suspended: 'text',
  resumed: 'text',
  progress: 'reports',
  usage: 'reports',
};

/**
 * A step takes about 170 bytes besides its payload, so a stream keeps fewer of them as free space shrinks. Space is `tight` in a
 * mailbox that is half full, and `cramped` when the journal, the disk or the asker's limit runs out.
 */
const MAX_STEPS = { ample: 36_000, tight: 500, cramped: 2 };
export type FreeSpace = keyof typeof MAX_STEPS;

export class Stream {
  steps = 0;
  bytes = 0;
  /** The number of the last step that it has dropped. A search for its oldest step begins there. */
  droppedUpTo = 0;

  /** Whether the free space decides if it keeps a further step. */
  get dependsOnSpace(): boolean {
    return this.steps >= MAX_STEPS.cramped;
  }

  /** `dropped` counts the steps that have just left. Each new step drops at most two for space, so that no turn removes thousands. */
  mustDrop(space: FreeSpace, dropped: number): boolean {
    return this.bytes > MAX_STREAM_BYTES || (this.steps > MAX_STEPS[space] && dropped < 2);
  }
}
