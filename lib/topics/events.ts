/** The topics on which the bus reports trouble: `_event.<type>.<kind of target>[.<name>]`. */
import { isReserved, topicProblem } from './topic.js';

const EVENT_PREFIX = '_event.';

export type EventType = 'task-failed' | 'recovery' | 'forecast';

export interface EventTarget {
  readonly kind: string;
  readonly name: string;
}

/** Takes a topic or a pattern. Only a pattern with this prefix can match an event. */
export function isEvent(text: string): boolean {
  return text.startsWith(EVENT_PREFIX);
}

/** Events are the only reserved topics that take subscriptions. */
export function isSubscribable(pattern: string): boolean {
  return !isReserved(pattern) || isEvent(pattern);
}

/** Admins can be limited to targets of these kinds, so their topics name the target. */
export function hasAddress(kind: string): boolean {
  return kind === 'agent' || kind === 'capability';
}

/** Leaves out a name that does not fit into a topic. */
export function eventTopic(type: EventType, { kind, name }: EventTarget): string {
  const unnamed = `${EVENT_PREFIX}${type}.${kind}`;
  const named = `${unnamed}.${name}`;
  return hasAddress(kind) && topicProblem(named) === null ? named : unnamed;
}

/** Null for a pattern that may match several targets. */
export function targetOfEvent(pattern: string): EventTarget | null {
  const [, type, kind = '', ...levels] = pattern.split('.');
  const name = levels.join('.');
  return type === '**' || (kind + name).includes('*') ? null : { kind, name };
}
