/** Reads the broker's tap while somebody looks. */
import { useRef, useState } from 'preact/hooks';
import { FlowbusError } from '../../../lib/errors.js';
import type { TappedMessage } from '../../../lib/telemetry/tap.js';
import { ApiError, lapseOf, open, type Parameters, queryOf } from './api.js';
import { RETRY, useRepeat } from './hooks.js';
import { type Lapse, NO_ANSWER, useIsOld, useLapse } from './old-data.js';
import { readTap } from './read-tap.js';

/** The page keeps this many of the latest messages. The timeline of a conversation begins with them. */
export const MAX_KEPT = 300;
/** Milliseconds. A quiet tap has a heartbeat every 15 s. Behind a load balancer, only its node may be silent. */
const LONGEST_SILENCE = 20_000;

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
  /** The broker's refusal. The frame shows a lapse. */
  readonly error?: Error;
  readonly lapse?: Lapse;
}

const NOTHING: Tapped = { isOpen: false, messages: [], leftOut: 0, missing: [] };

let lastKey = 0;

/** Yields the samples of one tap, and calls `onHeard` at each sign of life. */
async function* samplesOf(filter: Parameters, signal: AbortSignal, onHeard: () => void) {
  const silence = new AbortController();
  let timer = 0;
  const watch = (): void => {
    clearTimeout(timer);
    timer = window.setTimeout(() => silence.abort(), LONGEST_SILENCE);
  };
  const watched = new TransformStream<Uint8Array, Uint8Array>({
    transform(bytes, out) {
      watch();
      onHeard();
      out.enqueue(bytes);
    },
  });
  watch();
  try {
    const { body } = await open('tap', filter, { signal: AbortSignal.any([signal, silence.signal]) });
    yield* readTap(body!.pipeThrough(watched));
  } finally {
    clearTimeout(timer);
  }
}

/** A tap that the broker has not refused or ended is a lapse of the whole view. */
function failureOf(error: Error, since: number | undefined): Pick<Tapped, 'error' | 'lapse'> {
  const known = error instanceof ApiError ? error : new ApiError(0, NO_ANSWER);
  const lapse = error instanceof FlowbusError ? undefined : lapseOf(known, since);
  return { error: lapse ? undefined : error, lapse: lapse && { ...lapse, isTotal: true } };
}

/** A new filter starts a new list. A pause closes the tap, and keeps the list. */
export function useTap(filter: Parameters, isPaused = false): Tapped {
  const query = queryOf(filter);
  const [state, setState] = useState({ ...NOTHING, query });
  const update = (next: (last: Tapped) => Partial<Tapped>): void =>
    setState((last) => {
      const base = last.query === query ? last : NOTHING;
      return { ...base, ...next(base), query };
    });

  const heardAt = useRef<number>(undefined);
  const onHeard = (): void => {
    heardAt.current = Date.now();
  };

  useRepeat(
    async (signal) => {
      let failure = {};
      try {
        for await (const { messages, leftOut, missing } of samplesOf(filter, signal, onHeard)) {
          const seen = messages.map((message) => ({ ...message, key: ++lastKey }));
          update((last) => ({
            isOpen: true,
            messages: [...last.messages, ...seen].slice(-MAX_KEPT),
            leftOut: last.leftOut + leftOut,
            missing,
            error: undefined,
            lapse: undefined,
          }));
        }
      } catch (thrown) {
        failure = failureOf(thrown as Error, heardAt.current);
      }
      if (!signal.aborted) update(() => ({ isOpen: false, ...failure }));
      return RETRY;
    },
    [query],
    !isPaused,
  );
  const tapped = state.query === query ? state : NOTHING;
  useLapse(isPaused ? undefined : tapped.lapse);
  return useIsOld() ? { ...tapped, isOpen: false } : tapped;
}
