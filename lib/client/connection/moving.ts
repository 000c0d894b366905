/**
 * Answers a broker that asks the agent to move to another node. The agent agrees only if it can reach that node, and
 * at a moment when it has nothing in hand. The broker then ends the session, and the agent reconnects as usual.
 *
 * If its node has trouble or is silent, the agent looks for a node that can serve, and moves there even while it is busy.
 */

import { backoff, jittered } from '../../repeating.js';
import { MOVE_ANSWER_TIME, ONLY_SERVING } from '../../wire/addresses.js';
import { Encoding, FrameType } from '../../wire/frame.js';
import { TimeLimit } from '../clock.js';
import type { OpenTransport } from '../transport/transport.js';
import type { BrokerConnection } from './connection.js';
import type { Line } from './line.js';

/** The wait before each round of a search doubles between these limits (ms). */
const FIRST_WAIT = 1000;
const LONGEST_WAIT = 8000;
/** Each move doubles the first wait, until the agent has stayed for this long (ms). So it cannot flap. */
const SETTLED = 60_000;

export interface Mover {
  /** Whether the end of the connection would disturb no handler, fail no call and repeat no job. */
  isIdle(): boolean;
  onLeaving(): void;
}

export class Moving {
  /** The URL to dial first when the connection has ended. Null unless the agent has agreed to move. */
  target: string | null = null;
  private isDeciding = false;
  /** The current round of the search. */
  private round: TimeLimit | null = null;
  /** The node has said that it cannot serve. */
  private hasTrouble = false;
  private firstWait = FIRST_WAIT;
  private movedAt = 0;
  private readonly urls: () => string[];
  private readonly line: Line;
  private readonly open: OpenTransport;
  private readonly mover: Mover;

  constructor(line: Line, open: OpenTransport, mover: Mover, urls: () => string[]) {
    this.urls = urls;
    this.line = line;
    this.open = open;
    this.mover = mover;
  }

  /** `url` is null if the agent refuses the address. */
  async asked(connection: BrokerConnection, url: string | null): Promise<void> {
    if (this.isDeciding || this.target !== null) return;
    const { line, mover } = this;
    const end = performance.now() + MOVE_ANSWER_TIME;
    this.isDeciding = true;
    const isReachable = url !== null && (await opens(this.open, url));
    // The wait rejects if the agent ends, and then the connection is gone too.
    if (isReachable) await line.waitWhile(() => !mover.isIdle(), end - performance.now()).catch(() => {});
    this.isDeciding = false;
    if (!connection.isLive) return;
    this.answer(connection, isReachable && mover.isIdle() ? url : null);
  }

  /** The node has trouble, until `endSearch`. */
  search(connection: BrokerConnection): void {
    this.hasTrouble = true;
    this.searchWhileSilent(connection);
  }

  /** Unless the node has trouble too, this search ends as soon as the node answers. */
  searchWhileSilent(connection: BrokerConnection): void {
    if (this.round !== null) return;
    if (performance.now() - this.movedAt > SETTLED) this.firstWait = FIRST_WAIT;
    this.searchIn(this.firstWait, connection);
  }

  endSearch(): void {
    this.hasTrouble = false;
    this.round?.cancel();
    this.round = null;
  }

  private searchIn(wait: number, connection: BrokerConnection): void {
    const mustLeave = (): boolean => this.hasTrouble || connection.isSilent;
    const round = new TimeLimit(jittered(wait), async () => {
      // The present URL is tried too, because it may be that of a load balancer. Each URL has a query.
      for (const url of this.urls().map((one) => `${one}&${ONLY_SERVING}`)) {
        const serves = mustLeave() && (await opens(this.open, url).catch(() => false));
        if (this.round !== round || !connection.isLive) return;
        if (!mustLeave()) return this.endSearch();
        if (!serves) continue;
        this.movedAt = performance.now();
        this.firstWait = backoff(1, this.firstWait, Number.POSITIVE_INFINITY);
        if (connection.isSilent) {
          this.target = url;
          return connection.fail('DISCONNECTED', 'no answer from the broker, while another node answers');
        }
        this.answer(connection, url);
        // A broker that holds this agent's publishes back may never read the answer.
        this.round = new TimeLimit(MOVE_ANSWER_TIME, () =>
          connection.fail('DISCONNECTED', 'the node cannot serve'),
        );
        return;
      }
      this.searchIn(backoff(1, wait, LONGEST_WAIT), connection);
    });
    this.round = round;
  }

  private answer(connection: BrokerConnection, url: string | null): void {
    if (url !== null) {
      this.target = url;
      // Later publishes wait for the next connection. The pong confirms the earlier ones.
      void connection.ping();
      this.mover.onLeaving();
    }
    connection.sendFrame(FrameType.move, Encoding.bytes, Uint8Array.of(url === null ? 0 : 1), 0);
  }
}

/** Whether a WebSocket to `url` opens, which checks the certificate too. No hello is sent, and so no token. */
function opens(open: OpenTransport, url: string): Promise<boolean> {
  return new Promise((resolve) => {
    const limit = new TimeLimit(MOVE_ANSWER_TIME, () => transport.abort());
    const transport = open(url, {
      onOpen: () => {
        resolve(true);
        transport.close();
      },
      onClose: () => {
        limit.cancel();
        resolve(false);
      },
      onMessage: () => {},
      onWritable: () => {},
    });
  });
}
