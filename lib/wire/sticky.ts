/** The hosts of sticky workers and their tasks. See docs/guides/sticky.md. Browsers load this file. */
import type { Fields } from './fields.js';
import { utf8 } from './text.js';

/** Bytes of the name of a host. */
export const MAX_HOST = 255;
/** Milliseconds that a task waits for its host. */
export const MIN_HOST_WAIT = 100;
export const MAX_HOST_WAIT = 30 * 86_400_000;
export const DEFAULT_HOST_WAIT = 600_000;

/** A worker that keeps its tasks to itself has the host `agent:<agentId>`. No machine may have such a name. */
export const AGENT_HOST = 'agent:';

/** What a sticky worker adds to its request to consume. With null as the host, its tasks stay with its agentId. */
export interface StickyRequest {
  readonly host: string | null;
  readonly wait: number;
}

/** The host of a worker. */
export interface Stickiness {
  readonly host: string;
  /** The task stops when its host has had no worker for this long (ms). */
  readonly wait: number;
}

/** The host of a task. */
export interface Sticky extends Stickiness {
  /** When the task, its tree or its conversation first began there. Of two hosts, the later one counts. */
  readonly since: number;
  /**
   * Absent once the task has begun on this host. `inherited` marks the host of its parent, which only sticky workers
   * heed. `left` marks a host from which a retry has freed the task.
   */
  readonly status?: 'inherited' | 'left' | undefined;
}

export const HOST_RULE = `text of 1 to ${MAX_HOST} bytes that has no control characters and does not begin with "${AGENT_HOST}"`;

export function isMachine(host: unknown): host is string {
  if (typeof host !== 'string' || host.startsWith(AGENT_HOST)) return false;
  return /^[^\p{Cc}\p{Cs}]+$/u.test(host) && utf8(host).length <= MAX_HOST;
}

/** Reads the field `sticky` of a request to consume. */
export function stickyRequestFrom(request: Fields): { sticky?: StickyRequest } {
  const f = request.object('sticky');
  if (f === null) return {};
  const host = f.textOrNull('host', 1, MAX_HOST);
  if (host !== null && !isMachine(host)) f.refuse('host', HOST_RULE);
  return { sticky: { host, wait: f.integer('wait', MIN_HOST_WAIT, MAX_HOST_WAIT, DEFAULT_HOST_WAIT) } };
}
