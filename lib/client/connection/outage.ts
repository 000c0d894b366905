/** How calls wait for a mailbox that is unavailable. lib/python/flowbus/_ground/repeating.py has the same pauses. */
import { backoff, jittered } from '../../repeating.js';

/** How long a call waits by default if mailboxes have copies (ms). That outlasts the default `failoverAfter` many times. */
export const FAILOVER_PATIENCE = 60_000;

/** Milliseconds. */
const FIRST_PAUSE = 25;
const SHORT_PAUSE = 200;
const LONGEST_PAUSE = 2000;
/** This many short pauses outlast a failover. A longer outage may go on for hours. */
const SHORT_PAUSES = 50;
const PAUSE_PER_CALL = 0.5;

/** The pause between the repeats of this many refused calls. It grows with their number, so they cannot flood the node. */
export function crowdPause(calls: number): number {
  return Math.min(Math.max(SHORT_PAUSE, calls * PAUSE_PER_CALL), LONGEST_PAUSE);
}

/** The pause of one of these `calls`, after its earlier `failures`. */
export function outagePause(failures: number, calls: number): number {
  return jittered(
    backoff(failures, FIRST_PAUSE, failures < SHORT_PAUSES ? crowdPause(calls) : LONGEST_PAUSE),
  );
}
