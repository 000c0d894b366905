/** The checks before a sticky worker may consume. Both WebSocket protocols share them. */
import { FlowbusError } from '../../../lib/errors.js';
import { STICKY_PROTOCOL } from '../../../lib/wire/protocol.js';
import type { ConsumeSpec } from '../../live/control/consume-spec.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Session } from '../../live/routing/session.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { ConnectionContext } from './context.js';
import { isIntroduced, refuseOldNodes } from './old-nodes.js';

/** Rejects unless the session can be a sticky worker of this mailbox. */
export async function admitSticky(
  { cluster }: ConnectionContext,
  session: Session,
  { kind }: ConsumeSpec,
): Promise<void> {
  if (kind !== 'capability')
    throw new FlowbusError('BAD_CONTROL', 'Only the worker of a capability can be sticky.');
  // No other worker could take over a large task of its host.
  if (!session.readsStandIns)
    throw new FlowbusError('BAD_CONTROL', 'A sticky worker must read large payloads. Say so in its hello.');
  if (!cluster.exists) return;
  const { sink } = session;
  const nodes = await cluster.nodes().catch(ignoreRefusal);
  // An agent that has reconnected must get its running tasks back, also while the mesh worker restarts.
  if ((nodes === undefined && !session.isBack) || session.sink !== sink || session.ended)
    throw unavailable('The releases of the other nodes are not known yet.');
  // A node of an earlier release would give a task to any host.
  const members = nodes?.filter((node) => node.state !== 'left' && isIntroduced(node));
  refuseOldNodes(members ?? [], STICKY_PROTOCOL, 'sticky workers');
}
