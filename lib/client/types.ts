/** The public exports, which are the same in Node and in browsers. */
export { type ErrorCode, FlowbusError } from '../errors.js';
export type {
  MissReason,
  NearMiss,
  RoutedAgent,
  RoutedGroup,
  RoutedMailbox,
  RouteReport,
} from '../topics/route-report.js';
export type { NamedBudget } from '../wire/budget.js';
export type { AgentState, Balance, WhenSlow } from '../wire/control.js';
export type { Priority } from '../wire/frame.js';
export type { Labels } from '../wire/labels.js';
export type { Offer, Offers } from '../wire/offers.js';
export type { Resolution } from '../wire/promise.js';
export type { Quota } from '../wire/quota.js';
export type { Retry } from '../wire/retry.js';
export type { ScheduleRecord, ScheduleRun } from '../wire/schedule.js';
export type {
  Checkpoint,
  Replace,
  Suspension,
  TaskCause,
  TaskEventKind as StepKind,
  TaskFailure,
  TaskRecord,
  TaskState,
} from '../wire/task.js';
export type { Budget, CallUsage, ModelUsage, TaskUsage } from '../wire/usage.js';
export type { UsageRow, UsageRows } from '../wire/usage-sums.js';
export { Agent, type AgentCounts } from './agent.js';
export type { AgentUpdate } from './connection/profile.js';
export type { DrainOptions } from './draining.js';
export type { EncryptionKey } from './encryption/keys.js';
export type {
  AgentEvents,
  BreakerEvent,
  Disconnect,
  Gap,
  Pressure,
  Reconnect,
  ReconnectFailure,
  Warning,
} from './events.js';
export type { FlushOptions } from './flushing.js';
export type { BreakerOptions, MailboxOptions } from './mailbox-options.js';
export { type Handler, Message, type MessageData, type ReplyOptions } from './message.js';
export type { AssuredOptions, PublishOptions, RequestOptions, SendOptions } from './message-options.js';
export type { OpenTelemetryApi } from './open-telemetry.js';
export type { ConnectOptions, ReconnectOptions } from './options.js';
export type { Payload } from './payload.js';
export type { QuotaOptions, QuotaTicket } from './quotas.js';
export type { LoopOptions, Messages } from './receiving/loops.js';
export type { ServeOptions, SubscribeOptions, Subscription } from './receiving/subscriptions.js';
export type { Reached } from './requests/by-capability.js';
export type { AgentFilter, AgentKind, AgentRecord, CapabilityTarget } from './requests/directory.js';
export type { Stored } from './requests/requests.js';
export type { TrustedKeys } from './signing/keyring.js';
export type { Key } from './signing/keys.js';
export type { TaskList, TaskListOptions, TaskOptions } from './tasks/asker.js';
export type { TaskContent, TaskInput } from './tasks/bodies.js';
export { type Capability, capability, type Schema } from './tasks/capability.js';
export type { CleanUpOptions } from './tasks/clean-up.js';
export type { AnyStep, TaskStep } from './tasks/followed-event.js';
export type { Notes } from './tasks/notes.js';
export type { ResolveOptions } from './tasks/resolving.js';
export type {
  AskOptions,
  FetchOptions,
  PromiseOptions,
  RunningTask,
  StepOptions,
  ToolOptions,
} from './tasks/running-task.js';
export type { Schedule, ScheduleListOptions, ScheduleOptions } from './tasks/schedules.js';
export type { ShareOptions } from './tasks/sharing.js';
export type {
  AskerStateOptions,
  EntryOptions,
  SharedState,
  StateChange,
  StateOptions,
} from './tasks/state.js';
export type { OnQuestion, Task } from './tasks/task.js';
export type { Tuned } from './tasks/tuner.js';
export type { AskedTurn, AskedTurnOptions, Turn, TurnOptions, Turns } from './tasks/turns.js';
export type { DurableTask, PlainTask, TaskHandler } from './tasks/typed-handler.js';
export type { UsageOptions } from './tasks/usage.js';
export type { Work, WorkOptions } from './tasks/worker.js';

declare global {
  /**
   * The type of `msg.signal`. It merges with the DOM's and Node's, and stands in if a project has neither.
   */
  interface AbortSignal {
    readonly aborted: boolean;
  }
  /** Internal declarations name this type, so it needs a stand-in too. */
  interface AbortController {
    readonly signal: AbortSignal;
  }
}
