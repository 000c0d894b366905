/**
 * Answers a broker that asks the agent to move to another node. The agent agrees only if it can reach that node, and
 * at a moment when it has nothing in hand. The broker then ends the session, and the agent reconnects as usual.
 *
 * An agent that is invited to its mailbox's node moves while it is busy, if tasks are all that it has.
 *
 * If its node has trouble or is silent, the agent looks for a node that can serve, and moves there even while it is busy.
 */

import { FlowbusError } from '../../errors.js';
import { backoff, jittered } from '../../repeating.js';
import { MOVE_ANSWER_TIME, ONLY_SERVING } from '../../wire/addresses.js';
import { Encoding, FrameType } from '../../wire/frame.js';
import { endsWithin, TimeLimit } from '../clock.js';
import type { OpenTransport, Transport, TransportReader } from '../transport/transport.js';
import type { BrokerConnection } from './connection.js';
import type { Line } from './line.js';
import { SpareSocket } from './spare-socket.js';

/** The wait before each round of a search doubles between these limits (ms). */
const FIRST_WAIT = 1000;
const LONGEST_WAIT = 8000;
/** Each move doubles the first wait, until the agent has stayed for this long (ms). So it cannot flap. */
const SETTLED = 60_000;
/** After each move that a broker has proposed, the agent ignores invitations for a time that doubles between these (ms). */
const FIRST_REST = 60_000;
const LONGEST_REST = 3_600_000;

export interface Mover {
  /** Whether the end of the connection would disturb no handler, fail no call and repeat no job. */
  isIdle(): boolean;
  /** Whether nothing but tasks runs, waits or may arrive. Their calls are repeated, and their mailboxes wait. */
  hasOnlyTasks(): boolean;
  /** Whether a call about a task is open, such as the read of a followed one. */
  hasTaskCalls(): boolean;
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
  private wasInvited = false;
  private rests = 0;
  private restsUntil = 0;
  /** Leads to `target`, after an invitation. */
  private spare: SpareSocket | null = null;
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
    // An invited agent stays while it follows a task, because the task's text would earn it a new invitation.
    const isIdle = (): boolean => mover.isIdle() && !(this.wasInvited && mover.hasTaskCalls());
    this.isDeciding = true;
    const isReachable = url !== null && (await opens(this.open, url));
    // The wait rejects if the agent ends, and then the connection is gone too.
    if (isReachable) await line.waitWhile(() => !isIdle(), end - performance.now()).catch(() => {});
    this.isDeciding = false;
    if (!connection.isLive) return;
    const agrees = isReachable && isIdle();
    if (agrees) this.rest();
    this.answer(connection, agrees ? url : null);
  }

  /** The agent leaves only with a socket to `url` in hand. `proveToken` rejects if a hello would be refused. */
  async invited(connection: BrokerConnection, url: string, proveToken: () => Promise<void>): Promise<void> {
    if (this.isDeciding || this.target !== null || performance.now() < this.restsUntil) return;
    const { line, mover } = this;
    const target = `${url}&${ONLY_SERVING}`;
    const untilOnlyTasks = (): Promise<void> => line.waitWhile(() => !mover.hasOnlyTasks(), MOVE_ANSWER_TIME);
    const mayLeave = (): boolean => connection.isLive && this.target === null && mover.hasOnlyTasks();
    let spare: SpareSocket | null = null;
    this.isDeciding = true;
    try {
      await untilOnlyTasks();
      if (!mayLeave() || !(await endsWithin(proveToken(), MOVE_ANSWER_TIME))) return;
      spare = new SpareSocket(this.open, target);
      if (await spare.opened) await untilOnlyTasks();
      if (spare.isClosed || !mayLeave()) return;
      [this.spare, spare] = [spare, null];
      line.isMoving = this.wasInvited = true;
      this.rest();
      this.leave(connection, target, 'the agent moves to another node');
    } catch {
      // The token was refused, or the agent has ended.
    } finally {
      spare?.close();
      this.isDeciding = false;
    }
  }

  /** The socket for the first attempt after an invitation, or null. */
  takeSpare(reader: TransportReader): Transport | null {
    const { spare } = this;
    this.spare = null;
    return spare === null || spare.isClosed ? null : spare.passTo(reader);
  }

  dropSpare(): void {
    this.spare?.close();
    this.spare = null;
  }

  /** The target and one more node have failed. The move is now an outage: queries fail, and `disconnect` fires. */
  strand(message: string): void {
    if (!this.line.isMoving) return;
    this.line.isMoving = false;
    this.line.calls.disconnected(new FlowbusError('DISCONNECTED', message));
    this.line.events.disconnect({ code: 'DISCONNECTED', message, reconnecting: true });
  }

  private rest(): void {
    this.restsUntil = performance.now() + backoff(this.rests++, FIRST_REST, LONGEST_REST);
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
        if (!mustLeave() || this.spare !== null) return this.endSearch();
        if (!serves) continue;
        this.movedAt = performance.now();
        this.firstWait = backoff(1, this.firstWait, Number.POSITIVE_INFINITY);
        if (connection.isSilent) {
          this.target = url;
          return connection.fail('DISCONNECTED', 'no answer from the broker, while another node answers');
        }
        return this.leave(connection, url, 'the node cannot serve');
      }
      this.searchIn(backoff(1, wait, LONGEST_WAIT), connection);
    });
    this.round = round;
  }

  private leave(connection: BrokerConnection, url: string, why: string): void {
    this.answer(connection, url);
    // A broker that holds this agent's publishes back may never read the answer.
    new TimeLimit(MOVE_ANSWER_TIME, () => connection.fail('DISCONNECTED', why)).unref();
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

/** Whether a WebSocket to `url` opens. */
async function opens(open: OpenTransport, url: string): Promise<boolean> {
  const socket = new SpareSocket(open, url);
  const isOpen = await socket.opened;
  socket.close();
  return isOpen;
}
