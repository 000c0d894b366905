/** Reads the broker's tap while somebody looks. */
import { useState } from 'preact/hooks';
import type { TappedMessage } from '../../../lib/telemetry/tap.js';
import { open, type Parameters, queryOf } from './api.js';
import { useRepeat } from './hooks.js';
import { readTap } from './read-tap.js';

/** The page keeps this many of the latest messages. The timeline of a conversation begins with them. */
export const MAX_KEPT = 300;
/** Milliseconds before a tap that has ended is opened again. */
const RETRY = 2000;

export interface Seen extends TappedMessage {
  /** Unique on this page. */
  readonly key: number;
}

export interface Tapped {
  readonly isOpen: boolean;
  /** The latest messages, oldest first. */
  readonly messages: readonly Seen[];
  /** Messages that passed the filter, but were not in a sample. */
  readonly leftOut: number;
  readonly missing: readonly string[];
  readonly error?: Error;
}

const NOTHING: Tapped = { isOpen: false, messages: [], leftOut: 0, missing: [] };

let lastKey = 0;

/** A new filter starts a new list. A pause closes the tap, and keeps the list. */
export function useTap(filter: Parameters, isPaused = false): Tapped {
  const query = queryOf(filter);
  const [state, setState] = useState({ ...NOTHING, query });
  const update = (next: (last: Tapped) => Partial<Tapped>): void =>
    setState((last) => {
      const base = last.query === query ? last : NOTHING;
      return { ...base, ...next(base), query };
    });

  useRepeat(
    async (signal) => {
      let error: Error | undefined;
      try {
        const { body } = await open('tap', filter, { signal });
        for await (const { messages, leftOut, missing } of readTap(body!)) {
          const seen = messages.map((message) => ({ ...message, key: ++lastKey }));
          update((last) => ({
            isOpen: true,
            messages: [...last.messages, ...seen].slice(-MAX_KEPT),
            leftOut: last.leftOut + leftOut,
            missing,
            error: undefined,
          }));
        }
      } catch (thrown) {
        error = thrown as Error;
      }
      if (!signal.aborted) update(() => ({ isOpen: false, error }));
      return RETRY;
    },
    [query],
    !isPaused,
  );
  return state.query === query ? state : NOTHING;
}
