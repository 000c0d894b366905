/** The interface between a sealed connection and its version of the wire: noise-records.ts or socket-records.ts. */

/** One peer's input gets this much of a turn (ms), because all other traffic of the gateway waits meanwhile. */
export const INPUT_SHARE = 2;

export interface RecordListener {
  /** `bytes` are valid only during the call. An error that it throws is passed to `abort`. */
  onRecord(channel: number, bytes: Uint8Array): void;
  /** A record was invalid, and no further one follows. */
  abort(error: Error): void;
}

/** Encrypted records, which arrive in order. */
export interface Records {
  /** The most bytes that one record carries. */
  readonly maxBytes: number;
  /** The socket has no room right now. */
  readonly isFull: boolean;
  /** Keeps no reference to `bytes`. A closed connection drops them, and may throw. */
  send(channel: number, bytes: Uint8Array): void;
  /** Handles the input that waits for a later turn. Call it before the connection ends. */
  finishInput(): void;
  dropInput(): void;
}

export type OpenRecords = (listener: RecordListener) => Records;
