/**
 * A worker can make some events without end, so a task keeps only the newest. They form two streams with limits of their own,
 * because progress must not evict text.
 */
import { MAX_STREAM_BYTES, type TaskEventKind } from '../../../lib/wire/task.js';

export type StreamName = 'text' | 'reports';

/** The events that begin and end a run leave in order with the text. Otherwise a reader would join the text of two attempts. */
export const STREAM_OF: Readonly<Partial<Record<TaskEventKind, StreamName>>> = {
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
 * An event takes about 170 bytes besides its payload, so a stream keeps fewer of them as free space shrinks. Space is `tight` in a
 * mailbox that is half full, and `cramped` when the journal, the disk or the asker's limit runs out.
 */
const MAX_EVENTS = { ample: 36_000, tight: 500, cramped: 2 };
export type FreeSpace = keyof typeof MAX_EVENTS;

export class Stream {
  steps = 0;
  bytes = 0;
  /** The number of the last event that it has dropped. A search for its oldest event begins there. */
  droppedUpTo = 0;

  /** Whether the free space decides if it keeps a further event. */
  get dependsOnSpace(): boolean {
    return this.steps >= MAX_EVENTS.cramped;
  }

  /** `dropped` counts the events that have just left. Each new event drops at most two for space, so that no turn removes thousands. */
  mustDrop(space: FreeSpace, dropped: number): boolean {
    return this.bytes > MAX_STREAM_BYTES || (this.steps > MAX_EVENTS[space] && dropped < 2);
  }
}
