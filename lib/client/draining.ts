/** The steps of `Agent.drain()`. */
import { FlowbusError } from '../errors.js';
import { MAILBOX_WAIT } from './mailboxes/consumers.js';
import type { ByCapability } from './requests/by-capability.js';
import { USABLE_FOR } from './requests/directory.js';
import type { ClientSession } from './session.js';

export interface DrainOptions {
  /** Milliseconds after which `drain()` rejects with TIMEOUT, 1 to 86,400,000. Default: no limit. */
  timeout?: number | undefined;
}

/**
 * A pong overtakes the messages that the broker sends in the same cycle. So one round trip without a message
 * proves nothing.
 */
const QUIET_ROUNDS = 2;
/** An agent is falling behind if messages have waited without a break for this long (ms). */
const BEHIND = 1000;
/** A draining agent accepts direct messages for this long (ms). Senders may choose it until they query again. */
const DIRECT_GRACE = USABLE_FOR + 500;

/** Rejects if the agent ends first. `timeout` is that of `drain()`. */
export async function finishWork(
  session: ClientSession,
  byCapability: ByCapability,
  timeout: number | null,
): Promise<void> {
  const { line, subscriptions, consumers, dispatch, requests, outbox, calls, pace } = session;
  const { intake } = dispatch;
  const told = session.workers.drain();
  consumers.removeAll();
  intake.drain(DIRECT_GRACE);
  dispatch.runs.beginDrain();
  session.jobs.waiting.release();
  dispatch.listen();
  session.profile.sayDraining();
  await endSubscriptions(session);
  await told;
  // Senders choose from a cached directory answer. A message that crosses `close()` would be lost.
  if (session.profile.capabilities.length > 0)
    await line.waitWhile(() => intake.isStillChosen, timeout === null ? undefined : timeout / 2);
  // Earlier messages may still wait at the broker.
  for (let quiet = 0; quiet < QUIET_ROUNDS;) {
    await finishHandlers(session);
    const { accepted } = intake;
    await line.ping();
    quiet = intake.accepted === accepted ? quiet + 1 : 0;
  }
  subscriptions.clear();
  intake.drain(0);
  await line.waitWhile(() => consumers.hasUnsentAcks, MAILBOX_WAIT);
  await line.waitWhile(() => session.retries.requestCount > 0 || isWritingTasks(session));
  await byCapability.settled();
  await requests.empty();
  line.checkOpen();
  outbox.refuseWrites(new FlowbusError('CLOSED', 'The agent has been drained: it takes no new messages.'));
  outbox.sender.flush();
  await line.waitWhile(() => !outbox.sender.isEmpty || session.large.bytes > 0);
  if (outbox.published === 0) return;
  // A subscriber may be about to drain too, and would unsubscribe before the messages arrive.
  const arrived = (): Promise<unknown> => calls.open('everywhere', null).catch(() => line.checkOpen());
  await arrived();
  if (!pace.isWaiting) return;
  // That call has passed the messages that wait for the rate. An asker gives up on an agent that has left, and
  // a refusal needs a connection.
  await line.waitWhile(() => pace.isWaiting);
  await arrived();
}

/**
 * Ends the subscriptions once no handler may be reading a stream. An agent that is behind first ends those that
 * are older than its handlers. If its backlog still grows, it ends the others too, unless a running handler
 * made one of them. That handler would wait for ever.
 */
async function endSubscriptions(session: ClientSession): Promise<void> {
  const { dispatch, subscriptions } = session;
  const { runs } = dispatch;
  // A handler may subscribe while this function waits. `finishHandlers` ends that subscription later.
  const { made } = subscriptions;
  // A handler may block the process for longer than a call waits. Pings follow the calls in any case.
  const withdraw = (before: number): Promise<void> =>
    subscriptions.withdraw(before).catch(() => session.line.checkOpen());
  if (runs.mayAwaitSubscription) {
    await finishStreams(session, () => dispatch.hasWaiting);
    await withdraw(runs.firstNeeded);
    const { waitingBytes } = dispatch;
    const isGrowing = (): boolean => dispatch.waitingBytes > waitingBytes || session.credit.isFarBehind;
    await finishStreams(session, () => isGrowing() && !runs.hasOpenStream);
  }
  await withdraw(made);
}

/** Waits for handlers that may need their subscriptions, until `isBehind` has held for BEHIND. */
function finishStreams(session: ClientSession, isBehind: () => boolean): Promise<void> {
  let caughtUpAt = performance.now();
  return session.line.waitWhile(() => {
    if (!isBehind()) caughtUpAt = performance.now();
    return session.dispatch.runs.mayAwaitSubscription && performance.now() - caughtUpAt < BEHIND;
  });
}

/** Resolves when no handler runs and no message waits. Ends the subscriptions that handlers make meanwhile. */
async function finishHandlers(session: ClientSession): Promise<void> {
  const { dispatch, subscriptions } = session;
  const hasSubscribed = (): boolean => subscriptions.withdrawnBelow < subscriptions.made;
  for (;;) {
    await session.line.waitWhile(() => !dispatch.isIdle && !hasSubscribed());
    if (!hasSubscribed()) return;
    await endSubscriptions(session);
  }
}

function isWritingTasks({ taskLine, largeBodies }: ClientSession): boolean {
  return taskLine.isWriting || largeBodies.bytes > 0;
}

/** The TIMEOUT error of `drain()`, which lists what the agent still waits for. */
export function drainTimeout(session: ClientSession, timeout: number): FlowbusError {
  const { dispatch, requests, retries, outbox, large, pace, line } = session;
  const unsent = outbox.waiting + large.bytes;
  const left = [
    ...dispatch.runs.handlers().map((handler) => `the handler of ${handler}`),
    ...(requests.size > 0 ? [`${requests.size} replies or acks`] : []),
    ...(retries.requestCount > requests.size ? ['the agents that it has asked'] : []),
    ...(isWritingTasks(session) ? ['new tasks or their events'] : []),
    ...(unsent > 0 ? [`${unsent} unsent bytes`] : []),
    ...(pace.isWaiting ? ["messages beyond the agent's rate"] : []),
    ...(line.isConnected ? [] : ['a connection']),
  ];
  return new FlowbusError(
    'TIMEOUT',
    `After ${timeout} ms drain() still waits for ${left.join(', ') || 'received messages or the broker'}. close() ends the agent without waiting.`,
  );
}
