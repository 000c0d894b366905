/** Sends a gap to all subscribers after a loss between nodes. The number and topics of the lost messages are unknown. */
import type { Strides } from '../../base/queues/chores.js';
import type { Session } from '../routing/session.js';

export class MeshGaps {
  #hasNewLoss = false;
  /** A session without a connection stays here until it resumes or ends. */
  readonly #untold = new Set<Session>();

  lost(): void {
    this.#hasNewLoss = true;
  }

  /** Called periodically, so that many losses make one gap. */
  *tell(sessions: Iterable<Session>): Strides {
    if (this.#hasNewLoss) {
      this.#hasNewLoss = false;
      for (const session of sessions) {
        if (session.patterns.size > 0) this.#untold.add(session);
        yield;
      }
    }
    for (const session of this.#untold) {
      const { sink, ended, cut } = session;
      if (ended || (sink !== null && !sink.isClosing && cut === null)) {
        this.#untold.delete(session);
        sink?.gap(-1, 'mesh');
      }
      yield;
    }
  }
}
