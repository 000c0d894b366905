/** When an agent was last heard, whether it has a connection, and how far away it is. Times are monotonic ms. */
import { RoundTrip } from './timing.js';

export class Liveness {
  readonly heartbeatInterval: number;
  /** When the agent last sent something. */
  heard: number;
  /** Null until a message from or to this connection is timed. */
  roundTrip: RoundTrip | null = null;
  /** When the connection was lost. 0 while there is one. */
  lostAt = 0;
  /** The agent closed its last connection on purpose. */
  saidGoodbye = false;

  constructor(heartbeatInterval: number, now: number) {
    this.heartbeatInterval = heartbeatInterval;
    this.heard = now;
  }

  connected(now: number): void {
    this.lostAt = 0;
    this.heard = now;
    this.roundTrip = null;
  }

  lost(now: number, saysGoodbye: boolean): void {
    this.saidGoodbye = saysGoodbye;
    // Zero would mean that there is a connection.
    this.lostAt = now || 1;
  }

  /** The estimated time of a message between the agent and this shard (ms). */
  oneWay(): number {
    this.roundTrip ??= new RoundTrip();
    return this.roundTrip.oneWay();
  }
}
