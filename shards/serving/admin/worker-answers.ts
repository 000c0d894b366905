/** The home of a capability's mailbox answers a supervisor here. */

import { workerName } from '../../../lib/telemetry/supervision.js';
import type { Answer, Query } from '../../live/control/query.js';
import { Ban } from '../../stored/mailbox-queue/consumer.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';

/** A leaving worker gets no job for this long (ms) after the last report that names it. No report waits as long. */
const LEAVE = 15_000;

/** A leaving worker that holds no job in this answer gets none before its supervisor has stopped it. */
export function answerSupervisor(
  mailboxes: Pick<Mailboxes, 'withholding' | 'touch' | 'tasks'>,
  home: Home,
  { supervisor, leaving }: Query<'workers'>,
  wall: number,
): Answer<'workers'> {
  const { mailbox } = home;
  // The supervisor stands in for its workers: the mailbox takes tasks, and does not expire.
  home.awaySince = wall;
  if (home.isUnserved) {
    home.isUnserved = false;
    home.write();
  }
  const leavers = new Set(leaving.map((slot) => workerName(supervisor, slot)));
  const isOwn = ({ name }: { name: string }): boolean => name.startsWith(`${supervisor}-`);
  for (const consumer of mailbox.consumers.filter(isOwn)) {
    if (leavers.has(consumer.name.split('~')[0])) consumer.ban = new Ban([], performance.now() + LEAVE);
    else if (consumer.isDismissed) consumer.ban = null;
    else continue;
    mailboxes.touch(home);
  }
  if (leavers.size > 0) mailboxes.tasks.serveDismissed(home);
  const needed = mailbox.workersNeeded(mailboxes.withholding.isPaused(home.notice.name));
  const takers = mailbox.consumers.filter(({ ban, isPaused }) => ban === null && !isPaused);
  const { nextOffset } = mailbox;
  return {
    op: 'workers',
    load: { needed, nextOffset, takers: takers.length, ownTakers: takers.filter(isOwn).length },
    holders: mailbox.knownConsumers.filter((one) => isOwn(one) && one.inFlight > 0).map(({ name }) => name),
    stranger: mailbox.consumers.findLast((one) => !isOwn(one))?.name ?? null,
  };
}
