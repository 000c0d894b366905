/** Times for tests that wait until a real process misses one. A busy machine may stall a process for a second. */

/** Milliseconds. */
export const SHORT_LEASE = 2000;
/** Milliseconds. */
export const SHORT_HEARTBEAT = 1500;
