/** For calls to a mailbox that no consumer has created yet: creates it, or finds out whether it is only out of reach. */
import type { Rights } from '../../../lib/security/rights.js';
import { splitTarget, topicOfTarget } from '../../../lib/wire/task.js';
import type { ConsumeSpec } from '../../live/control/consume-spec.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Session } from '../../live/routing/session.js';
import { NO_SETTINGS } from '../../stored/mailboxes/home-record.js';
import type { ConnectionContext } from './context.js';

interface Maker {
  /** Only a consumer creates a mailbox, so this session consumes from it for a moment, without taking a message. */
  readonly session: Session;
  /** By name. Calls for one mailbox share its creation, and so keep their order. */
  readonly making: Map<string, Promise<void>>;
}

const makers = new WeakMap<ConnectionContext, Maker>();

/** For a mailbox that this shard does not know. It may be on a node that is away, or have appeared meanwhile. */
export async function mayExist({ table, cluster }: ConnectionContext, name: string): Promise<boolean> {
  if (!table.isComplete || (cluster.exists && (await cluster.mayHaveMailbox(undefined)))) return true;
  return table.named(name) !== undefined;
}

/** The mailbox counts towards the limit of `asker`. Rejects like `Consuming.consume`. */
export function createMailbox(
  context: ConnectionContext,
  name: string,
  asker: Session | Rights | undefined,
): Promise<void> | undefined {
  const { consuming, limiter, sessions, queries } = context;
  const known = makers.get(context)?.making.get(name);
  if (known !== undefined || queries.knows(name)) return known;
  const maker = makers.get(context) ?? { session: sessions.openPublisher(BUS_NAME), making: new Map() };
  makers.set(context, maker);
  const { session, making } = maker;
  const spec: ConsumeSpec = {
    ...NO_SETTINGS,
    ...splitTarget(name),
    pattern: topicOfTarget(name),
    consumer: BUS_NAME,
    prefetch: 0,
  };
  const made = limiter
    .consuming(asker ?? session, name, () => consuming.consume(session, spec))
    .then((tag) => consuming.leave(session, tag))
    .finally(() => making.delete(name));
  making.set(name, made);
  return made;
}
