/**
 * The state machine of an attempt in its worker.
 *
 *   queued ─seated─▶ beginning ─begun─▶ running ─ended─▶ ending ─stored─▶ settled
 *
 * `declined`, `recalled` and `lost` settle it early. Only a running handler may act for its task.
 */

export type AttemptState = 'queued' | 'beginning' | 'running' | 'ending' | 'settled';

export type AttemptEvent =
  /** It has its payload and a slot. */
  | 'seated'
  /** The home has stored its `begin`. */
  | 'begun'
  /** The handler has returned or thrown, has called `later` or `fail`, or has used up its time. */
  | 'ended'
  /** The home has stored its last event. */
  | 'stored'
  /** The worker gives the job back. */
  | 'declined'
  /** The broker revoked a lease. The notice may concern an older delivery, so a running attempt checks before it stops. */
  | 'recalled'
  /** The task is no longer this attempt's. */
  | 'lost';

const NEXT: Readonly<Record<AttemptState, Readonly<Partial<Record<AttemptEvent, AttemptState>>>>> = {
  queued: { seated: 'beginning', declined: 'settled', recalled: 'settled', lost: 'settled' },
  beginning: { begun: 'running', declined: 'settled', lost: 'settled' },
  running: { ended: 'ending', lost: 'settled' },
  ending: { stored: 'settled', declined: 'settled', lost: 'settled' },
  settled: {},
};

/** The state after an event. Null if the attempt does not take the event. */
export function transition(state: AttemptState, event: AttemptEvent): AttemptState | null {
  return NEXT[state][event] ?? null;
}

/** The longest delay of `setTimeout` (ms). */
export const MAX_TIMER = 2 ** 31 - 1;
