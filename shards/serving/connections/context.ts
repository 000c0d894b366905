/** The parts of a shard, and the settings, that every connection uses. */
import type { Socket } from 'node:net';
import type { Retirement, RetirementChange } from '../../../lib/mesh.js';
import type { Identity } from '../../../lib/security/identity.js';
import type { ControlCodec } from '../../../lib/wire/control.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Replays } from '../../live/history/replays.js';
import type { Retained } from '../../live/history/retained.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { SubscriptionBarrier } from '../../live/routing/subscription-barrier.js';
import type { Consuming } from '../../stored/mailboxes/consuming.js';
import type { Delivery } from '../../stored/mailboxes/delivery.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Payloads } from '../../stored/payloads/payloads.js';
import type { TaskRouter } from '../../tasks/router.js';
import type { ClusterQuery } from '../admin/cluster-query.js';
import type { ClusterView } from '../admin/cluster-view.js';
import type { DeadLetterAdmin } from '../admin/dead-letter-admin.js';
import type { MailboxAdmin } from '../admin/mailbox-admin.js';
import type { Surveyor } from '../admin/survey.js';
import type { Arrivals } from '../handover/arrivals.js';
import type { Guard } from '../security/guard.js';
import type { Limiter } from '../security/limiter.js';
import type { TokenWatch } from '../security/token-watch.js';
import type { Gate } from './http/gate.js';
import type { InputScheduler } from './input-scheduler.js';
import type { MoveMessage } from './moved-socket.js';
import type { Publishing } from './publishing.js';

/** Rejects with UNAUTHORIZED or TOKEN_REVOKED unless `agentId` may use the token. HTTP passes null for any agent. */
export type TokenCheck = (token: string | null | undefined, agentId: string | null) => Promise<Identity>;

export interface ConnectionContext {
  readonly node: string;
  readonly slot: number;
  readonly maxPayload: number;
  readonly taskAge: number;
  readonly maxMessage: number;
  /** The time allowed from the upgrade to a complete hello (ms). */
  readonly helloTimeout: number;
  /** The default for agents that name no interval (ms). */
  readonly heartbeatInterval: number;
  /** How long a finished task is kept (ms). */
  readonly archiveAge: number;
  /** The node refuses the other users of its machine. */
  readonly ownUserOnly: boolean;
  readonly gate: Gate;
  readonly guard: Guard;
  readonly limiter: Limiter;
  readonly tokens: TokenWatch;
  readonly exchange: Exchange;
  readonly scheduler: InputScheduler;
  readonly sessions: Sessions;
  readonly arrivals: Arrivals;
  readonly interest: Interest;
  readonly barrier: SubscriptionBarrier;
  readonly publishing: Publishing;
  readonly payloads: Payloads;
  readonly consuming: Consuming;
  readonly delivery: Delivery;
  readonly deadLetterAdmin: DeadLetterAdmin;
  readonly mailboxAdmin: MailboxAdmin;
  readonly table: Pick<MailboxTable, 'all' | 'inSlot' | 'named' | 'isComplete'>;
  readonly cluster: ClusterView;
  readonly queries: ClusterQuery;
  readonly taskRouter: TaskRouter;
  readonly surveyor: Surveyor;
  readonly retirement: (change: RetirementChange) => Promise<Retirement>;
  readonly replays: Replays;
  readonly retained: Retained;
  /** The codec for Avro control payloads. */
  readonly avro: ControlCodec;
  /** See `PrimaryChannel.move`. If null, connections stay on the shard where they arrived. */
  readonly move: ((socket: Socket, message: MoveMessage) => boolean) | null;
  /** See runtime/tcp.ts. */
  readonly farMachineAnswers: (socket: Socket, within: number) => boolean;
  /** Null if the node needs no token. A hello is then decided at once. */
  readonly authorise: TokenCheck | null;
}
