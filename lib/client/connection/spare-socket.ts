/**
 * A WebSocket to another node that has not said hello, and so has sent no token. If it opens, the agent reaches that node,
 * trusts its certificate, and has a place among its connections.
 */
import type { ErrorCode } from '../../errors.js';
import { MOVE_ANSWER_TIME } from '../../wire/addresses.js';
import { TimeLimit } from '../clock.js';
import type { OpenTransport, Transport, TransportReader } from '../transport/transport.js';

export class SpareSocket implements TransportReader {
  /** Resolves with whether it has opened in time. */
  readonly opened: Promise<boolean>;
  isClosed = false;
  private readonly transport: Transport;
  private readonly limit = new TimeLimit(MOVE_ANSWER_TIME, () => this.transport.abort());
  private settle: (isOpen: boolean) => void = () => {};
  private reader: TransportReader | null = null;

  constructor(open: OpenTransport, url: string) {
    this.opened = new Promise((resolve) => {
      this.settle = resolve;
    });
    this.transport = open(url, this);
  }

  /** Gives the open socket to a connection, as `OpenTransport` would. */
  passTo(reader: TransportReader): Transport {
    this.reader = reader;
    queueMicrotask(() => reader.onOpen());
    return this.transport;
  }

  close(): void {
    if (!this.isClosed) this.transport.close();
  }

  onOpen(): void {
    this.settle(true);
    this.limit.cancel();
  }

  onMessage(bytes: Uint8Array): void {
    this.reader?.onMessage(bytes);
  }

  onWritable(): void {
    this.reader?.onWritable();
  }

  onClose(code: number, reason: string, cause?: ErrorCode): void {
    this.isClosed = true;
    this.limit.cancel();
    this.settle(false);
    this.reader?.onClose(code, reason, cause);
  }
}
