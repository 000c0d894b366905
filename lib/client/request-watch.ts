/** Fails a request as soon as its agent has left the directory. Its timeout may be minutes away. */
import { FlowbusError } from '../errors.js';
import type { Directory } from './directory.js';
import type { Requests } from './requests.js';

/** Milliseconds between two looks. Only a request that was pending at the last look costs a query. */
const LOOK_EVERY = 1000;

export class RequestWatch {
  private readonly requests: Requests;
  private readonly directory: Directory;
  private readonly isBehind: () => boolean;
  /** The requests that were pending at the last look. */
  private seen: Map<number, string>;
  /** The agents that were gone then. They have until the next look to come back, and their replies to arrive. */
  private gone: Set<string>;
  private timer: ReturnType<typeof setTimeout> | undefined;

  /** `isBehind`: replies may wait at the broker, behind messages that this agent has not asked for yet. */
  constructor(requests: Requests, directory: Directory, isBehind: () => boolean) {
    this.requests = requests;
    this.directory = directory;
    this.isBehind = isBehind;
    this.seen = new Map();
    this.gone = new Set();
    this.timer = undefined;
  }

  /** A request was sent. */
  start(): void {
    this.timer ??= setTimeout(() => void this.look(), LOOK_EVERY);
  }

  stop(): void {
    clearTimeout(this.timer);
  }

  private async look(): Promise<void> {
    const pending = this.requests.pendingRequests();
    const old = [...pending].filter(([key]) => this.seen.has(key));
    const gone = new Set<string>();
    const agents = new Set(old.map(([, agentId]) => agentId));
    await Promise.allSettled(
      [...agents].map(async (id) => {
        const [record] = await this.directory.agents({ id });
        if ((record?.state ?? 'offline') === 'offline' && !this.isBehind()) gone.add(id);
      }),
    );
    for (const [key, agentId] of old) {
      if (!gone.has(agentId) || !this.gone.has(agentId)) continue;
      const text = `${agentId} has left without a reply. It may have begun with the request.`;
      this.requests.failRequest(key, new FlowbusError('DISCONNECTED', text));
    }
    this.seen = pending;
    this.gone = gone;
    this.timer = undefined;
    if (this.requests.size > 0) this.start();
  }
}
