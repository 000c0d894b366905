/**
 * Decides which parts are in flight in one direction. Bytes in a socket keep their order, so a critical message
 * waits behind all of them. The window therefore grows only while parts do not queue up on the line.
 */

const FIRST_SIZE = 2;
const MAX_SIZE = 16;
/** A part has queued up if its answer takes this much longer than the shortest round trip (ms). */
const MAX_DELAY = 25;

/** A transfer as the window sees it. */
export interface PartSender {
  readonly lane: number;
  /** Sends a part, and returns true. Returns false if none is ready. */
  sendPart(): boolean;
}

export class PartWindow {
  /** The most urgent lane comes first, and within a lane the oldest transfer. */
  readonly #transfers: PartSender[] = [];
  #size = FIRST_SIZE;
  #inFlight = 0;

  add(transfer: PartSender): void {
    this.#transfers.splice(
      this.#transfers.findLastIndex(({ lane }) => lane <= transfer.lane) + 1,
      0,
      transfer,
    );
    this.fill();
  }

  remove(transfer: PartSender): void {
    const at = this.#transfers.indexOf(transfer);
    if (at >= 0) this.#transfers.splice(at, 1);
  }

  /** A part of full size took `delay` milliseconds more than the shortest round trip. */
  measured(delay: number): void {
    if (delay > MAX_DELAY) this.#size = Math.ceil(this.#size / 2);
    else this.#size = Math.min(this.#size + 1, MAX_SIZE);
  }

  /** A part has been answered, or has failed. */
  vacate(): void {
    this.#inFlight--;
    this.fill();
  }

  /** A new connection may be a slower one. */
  reset(): void {
    this.#size = FIRST_SIZE;
  }

  fill(): void {
    for (const transfer of this.#transfers) {
      while (this.#inFlight < this.#size && transfer.sendPart()) this.#inFlight++;
      if (this.#inFlight >= this.#size) return;
    }
  }
}
