/**
 * The consume requests of this shard's sessions that wait for another process. A client changes its prefetch
 * without waiting for the answer, and a failover lets a later request overtake an earlier one. So the open
 * requests of a session for one mailbox share the latest spec.
 */

import type { FlowbusError } from '../../../lib/errors.js';
import { type ConsumeSpec, nameOf } from '../../live/control/consume-spec.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import { withEarlierOptions } from './home-record.js';

export class OpenConsume {
  readonly session: Session;
  /** The name of the mailbox. */
  readonly name: string;
  /** The connection that sent the request. */
  readonly sink: Sink | null;
  /** The consumer tag. */
  readonly answer: Promise<number>;
  resolve!: (tag: number | Promise<number>) => void;
  reject!: (error: FlowbusError) => void;
  /** The request has timed out, and the session got an error. */
  isLate = false;
  /** The session has left the mailbox since it asked. */
  isLeft = false;

  constructor(session: Session, name: string) {
    this.session = session;
    this.name = name;
    this.sink = session.sink;
    this.answer = new Promise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
  }

  /** Whether the connection that sent the request still waits for the answer, and has not left the mailbox. */
  get isWanted(): boolean {
    return !this.isLate && !this.isLeft && this.session.sink === this.sink && !this.session.ended;
  }
}

export class OpenConsumes {
  /** By session and mailbox, see `keyOf`. */
  readonly #byKey = new Map<string, { readonly requests: Set<OpenConsume>; latest: ConsumeSpec }>();

  add(session: Session, spec: ConsumeSpec): OpenConsume {
    const request = new OpenConsume(session, nameOf(spec));
    const key = keyOf(session, request.name);
    const open = this.#byKey.get(key) ?? { requests: new Set(), latest: spec };
    open.requests.add(request);
    this.#byKey.set(key, open);
    return request;
  }

  /** Returns the spec that the session has asked for last. */
  remove(request: OpenConsume): ConsumeSpec {
    const key = keyOf(request.session, request.name);
    const { requests, latest } = this.#byKey.get(key)!;
    requests.delete(request);
    if (requests.size === 0) this.#byKey.delete(key);
    return latest;
  }

  /** Call this for each new request, also if this shard answers it. */
  update(session: Session, spec: ConsumeSpec): void {
    const open = this.#byKey.get(keyOf(session, nameOf(spec)));
    if (open === undefined) return;
    const isChange = [...open.requests].some(({ isWanted }) => isWanted);
    open.latest = isChange ? withEarlierOptions(spec, open.latest) : spec;
  }

  /** The requests with the session's sender number. An earlier session may have had that number. */
  of(session: Session, name: string): OpenConsume[] {
    return [...(this.#byKey.get(keyOf(session, name))?.requests ?? [])];
  }
}

function keyOf({ sender }: Session, mailbox: string): string {
  return `${sender.number} ${mailbox}`;
}
