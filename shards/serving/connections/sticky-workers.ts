/** The checks before a sticky worker may consume. Both WebSocket protocols share them. */
import { FlowbusError } from '../../../lib/errors.js';
import type { ConsumeSpec } from '../../live/control/consume-spec.js';
import type { Session } from '../../live/routing/session.js';
import type { ConnectionContext } from './context.js';

/** Throws unless the session can be a sticky worker of this mailbox. */
export function admitSticky({ cluster }: ConnectionContext, session: Session, { kind }: ConsumeSpec): void {
  if (kind !== 'capability')
    throw new FlowbusError('BAD_CONTROL', 'Only the worker of a capability can be sticky.');
  // No other worker could take over a large task of its host.
  if (!session.readsStandIns)
    throw new FlowbusError('BAD_CONTROL', 'A sticky worker must read large payloads. Say so in its hello.');
  // An agent that has reconnected must get its running tasks back, also while the mesh engine restarts.
  if (!session.isBack || cluster.oldNode !== undefined) cluster.checkFeature('sticky workers');
}
