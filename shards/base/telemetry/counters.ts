/**
 * The counters and gauges of an engine, one number per cell of its telemetry block. The hot path only does
 * `metrics.counters[C.publishesIn] += n`. Names and help texts matter only to readers.
 *
 * Counters are doubles. They are exact up to 2^53, which lasts 28 years at ten million a second.
 *
 * Plain stores are enough, because each cell has one writer. An aligned access of eight bytes is indivisible
 * on x86-64 and AArch64, so a reader sees either the old or the new number. Atomics would add a slow fence
 * for no gain, because readers need no order between two counters.
 */
import { LETTER_KINDS } from '../../../lib/dead-letter.js';
import { LANES } from '../../../lib/wire/frame.js';

/**
 * The cell of each counter and gauge. It is a literal, so that V8 treats the numbers as constants.
 * Lanes and kinds of dead letter have consecutive cells: `C.shedsCritical + lane`, `C.diedNetworkTimeout +
 * kind`.
 */
export const C = {
  connections: 0,
  agents: 1,
  sessionsHeld: 2,
  topics: 3,
  subscriptions: 4,
  streams: 5,
  holdsActive: 6,
  loopDelayMax: 7,
  loopDelayMean: 8,
  rss: 9,
  heapUsed: 10,
  startedAt: 11,
  beatAt: 12,
  connects: 13,
  disconnects: 14,
  resumes: 15,
  batchesIn: 16,
  batchesOut: 17,
  publishesIn: 18,
  publishBytesIn: 19,
  deliveriesOut: 20,
  deliveryBytesOut: 21,
  routedNone: 22,
  routedUnicast: 23,
  routedMulticast: 24,
  routeHits: 25,
  routeMisses: 26,
  linkFramesIn: 27,
  linkBytesIn: 28,
  linkFramesOut: 29,
  linkBytesOut: 30,
  linkStalls: 31,
  holdsTotal: 32,
  shedsCritical: 33,
  shedsHigh: 34,
  shedsNormal: 35,
  shedsLow: 36,
  shedsBackground: 37,
  gapFrames: 38,
  gapMessages: 39,
  protocolErrors: 40,
  httpSuccesses: 41,
  httpRefusals: 42,
  httpFailures: 43,
  cpuUser: 44,
  cpuSystem: 45,
  restarts: 46,
  mailboxes: 47,
  mailboxMessages: 48,
  mailboxBytes: 49,
  mailboxInFlight: 50,
  journalBytes: 51,
  mailboxStored: 52,
  mailboxDeliveries: 53,
  mailboxRedeliveries: 54,
  mailboxAcks: 55,
  mailboxExpired: 56,
  breakersOpen: 57,
  breakersOpened: 58,
  breakersHalfOpened: 59,
  breakersClosed: 60,
  mailboxDelayed: 61,
  journalUnread: 62,
  mailboxesUnderPressure: 63,
  mailboxesEmergency: 64,
  mailboxReturned: 65,
  deadLetters: 66,
  deadLetterBytes: 67,
  diedNetworkTimeout: 68,
  diedAgentUnavailable: 69,
  diedMessageCorruption: 70,
  diedCircuitBreaker: 71,
  diedPoisonMessage: 72,
  diedUnknownError: 73,
  deadLettersTooMany: 74,
  deadLettersTooOld: 75,
  deadLettersReplayed: 76,
  deadLettersPurged: 77,
  historyBytes: 78,
  historyAge: 79,
  historyMessages: 80,
  replays: 81,
  replayed: 82,
  retained: 83,
  retainedBytes: 84,
  nodes: 85,
  nodeFramesIn: 86,
  nodeBytesIn: 87,
  nodeFramesOut: 88,
  nodeBytesOut: 89,
  nodeBatchesOut: 90,
  mailboxPurged: 91,
  turnLongest: 92,
  longTurns: 93,
  agentsReplaced: 94,
  tokensRefused: 95,
  handovers: 96,
  isActive: 97,
  publishesDelayed: 98,
  limitedMessages: 99,
  limitedBytes: 100,
  limitedConnections: 101,
  limitedSubscriptions: 102,
  limitedMailboxes: 103,
  limitedAddress: 104,
  taps: 105,
  publishesRefused: 106,
  latencySamples: 107,
  assuredAccepted: 108,
  agentsStuck: 109,
  liveLatencySamples: 110,
  mailboxBacklog: 111,
  tasksWaiting: 112,
  tasksWorking: 113,
  tasksAsking: 114,
  tasksFinished: 115,
  tasksAsked: 116,
  tasksDone: 117,
  tasksFailed: 118,
  tasksCancelled: 119,
  payloadPoolBytes: 120,
  limitedStored: 121,
  forecasts: 122,
  memoryLimit: 123,
  memoryUsed: 124,
  memoryPressure: 125,
  certificateExpiry: 126,
  certificateLifetime: 127,
  keyFetchFailing: 128,
  rightsFailing: 129,
  keysFailing: 130,
  secretsFailing: 131,
  certificateFailing: 132,
  tasksSuspended: 133,
  archiveTasks: 134,
  archiveBytes: 135,
  archiveLimit: 136,
  archiveUncopied: 137,
  evictedRead: 138,
  evictedUnread: 139,
  tasksUnarchived: 140,
  budgetRefusals: 141,
  budgetFailures: 142,
  mailboxTakeovers: 143,
  mailboxesUncopied: 144,
  standbysCold: 145,
  standbysRefused: 146,
  standbysClaimed: 147,
  nodeSick: 148,
  damageFoundAt: 149,
  damagedBytes: 150,
  damagedMailboxes: 151,
} as const;
export type CounterName = keyof typeof C;

/** Raise this in steps of eight, so that not every new counter moves the layout. */
export const COUNTER_CELLS = 152;

export interface MetricEntry {
  /** A gauge is reset when its process restarts. A counter continues. */
  readonly kind: 'counter' | 'gauge';
  /** The name in Prometheus. Several entries may share it if their labels differ. */
  readonly metric: string;
  readonly help: string;
  readonly labels: Readonly<Record<string, string>>;
}

type Labels = Readonly<Record<string, string>>;
const NO_LABELS: Labels = {};

function counter(metric: string, help: string, labels: Labels = NO_LABELS): MetricEntry {
  return { kind: 'counter', metric: `flowbus_${metric}_total`, help, labels };
}

function gauge(metric: string, help: string, labels: Labels = NO_LABELS): MetricEntry {
  return { kind: 'gauge', metric: `flowbus_${metric}`, help, labels };
}

function shed(lane: number): MetricEntry {
  return counter('sheds', 'Live frames dropped by slow connections and nearly full mailboxes, by lane.', {
    lane: LANES[lane],
  });
}

function died(kind: number): MetricEntry {
  return counter('mailbox_dead', 'Messages that became dead letters, by kind.', { kind: LETTER_KINDS[kind] });
}

function limited(limit: string): MetricEntry {
  return counter('limit_refusals', 'Refusals because an agent, a type or an address reached a limit.', {
    limit,
  });
}

function reloadFailing(file: string): MetricEntry {
  const help =
    '1 while a changed file cannot be used, and its old contents stay in force. Only shard 0 reports it.';
  return gauge('reload_failing', help, { file });
}

const OPEN_TASKS = 'Tasks that have not ended, by state.';
const EVICTED_TASKS = 'Archived tasks that were deleted before archiveAge, to make room.';
const ENDED_TASKS = 'Tasks that have ended, by state.';
const DROPPED = 'Dead letters dropped after deadLetterAge, or those of live messages beyond deadLetterSize.';
const ROUTED = 'Frames routed, by their number of destinations (local sessions, other shards and the mesh).';
const ROUTES = 'Lookups in the route cache.';
const LINK_FRAMES = 'Frames sent and received over links to other shards and the mesh.';
const LINK_BYTES = 'Bytes sent and received over links to other shards and the mesh.';
const NODE_FRAMES = 'Messages sent and received over links to other nodes.';
const NODE_BYTES = 'Bytes sent and received over links to other nodes.';
const UNDER_PRESSURE =
  'Mailboxes that passed 80 % full and are not yet back at 60 %. From 95 % (emergency) they take no live messages.';
const HTTP = 'HTTP requests answered, by class of status.';
const BREAKERS = 'State changes of circuit breakers, by new state.';
const CPU = 'Processor time.';

export const METRICS: Readonly<Record<CounterName, MetricEntry>> = {
  connections: gauge('connections', 'Open connections of agents.'),
  agents: gauge('agents', 'Agents online.'),
  sessionsHeld: gauge('sessions_held', 'Sessions without a connection that can still be resumed.'),
  topics: gauge('topics', 'Topics that have an id.'),
  subscriptions: gauge('subscriptions', 'Patterns subscribed to.'),
  streams: gauge('streams', 'Open event streams over HTTP.'),
  taps: gauge('taps', 'Taps that sample the messages of this shard.'),
  isActive: gauge('shard_active', '1 for a shard that serves agents, 0 for any other shard and the mesh.'),
  agentsStuck: gauge(
    'agents_stuck',
    'Agents that show no progress, or lose messages. Overdue jobs of JSON clients do not count.',
  ),
  holdsActive: gauge('holds', 'Publishers that a slow subscriber holds back, on one topic or more.'),
  loopDelayMax: gauge('loop_delay_max_seconds', 'Longest delay of the event loop in the last second.'),
  loopDelayMean: gauge('loop_delay_mean_seconds', 'Mean delay of the event loop in the last second.'),
  turnLongest: gauge(
    'turn_longest_seconds',
    'Longest cycle of the event loop in the last one to two minutes.',
  ),
  agentsReplaced: counter(
    'agents_replaced',
    'Agents disconnected because another connection took their agentId.',
  ),
  tokensRefused: counter('tokens_refused', 'Connections and HTTP requests without a valid token.'),
  publishesDelayed: counter(
    'publishes_delayed',
    'Messages that had to wait for the rate of their agent or type.',
  ),
  publishesRefused: counter('publishes_refused', 'Messages that were refused, over WebSocket or HTTP.'),
  assuredAccepted: counter(
    'assured_accepted',
    'Assured messages that all their mailboxes have stored, counted on the shard of their publisher.',
  ),
  latencySamples: counter('latency_samples', 'Deliveries that were timed for flowbus_latency_seconds.'),
  liveLatencySamples: counter(
    'live_latency_samples',
    'Deliveries that were timed for flowbus_live_latency_seconds.',
  ),
  limitedMessages: limited('messages'),
  limitedBytes: limited('bytes'),
  limitedConnections: limited('connections'),
  limitedSubscriptions: limited('subscriptions'),
  limitedMailboxes: limited('mailboxes'),
  limitedStored: limited('stored'),
  limitedAddress: limited('address'),
  longTurns: counter('long_turns', 'Cycles of the event loop that took more than 10 ms.'),
  rss: gauge('resident_memory_bytes', 'Resident memory.'),
  heapUsed: gauge('heap_used_bytes', 'Used part of the JavaScript heap.'),
  startedAt: gauge('start_time_seconds', 'When the process of this shard started (Unix time).'),
  beatAt: gauge(
    'beat_time_seconds',
    'When the event loop last ran (Unix time). An old value means a stuck or dead shard or mesh.',
  ),
  connects: counter('connects', 'Connections that got a welcome.'),
  disconnects: counter('disconnects', 'Connections that ended after their welcome.'),
  resumes: counter('resumes', 'Sessions resumed by a new connection.'),
  handovers: counter('handovers', 'Connected agents that this shard took over from another one.'),
  batchesIn: counter('batches_in', 'Batches of frames read from connections.'),
  batchesOut: counter('batches_out', 'Batches of frames written to connections.'),
  publishesIn: counter('publishes', 'Frames published by agents.'),
  publishBytesIn: counter('publish_bytes', 'Bytes of the frames published by agents.'),
  deliveriesOut: counter('deliveries', 'Frames handed to the sockets of agents.'),
  deliveryBytesOut: counter('delivery_bytes', 'Bytes of the frames handed to the sockets of agents.'),
  routedNone: counter('routed', ROUTED, { mode: 'none' }),
  routedUnicast: counter('routed', ROUTED, { mode: 'unicast' }),
  routedMulticast: counter('routed', ROUTED, { mode: 'multicast' }),
  routeHits: counter('route_lookups', ROUTES, { result: 'hit' }),
  routeMisses: counter('route_lookups', ROUTES, { result: 'miss' }),
  linkFramesIn: counter('link_frames', LINK_FRAMES, { direction: 'in' }),
  linkBytesIn: counter('link_bytes', LINK_BYTES, { direction: 'in' }),
  linkFramesOut: counter('link_frames', LINK_FRAMES, { direction: 'out' }),
  linkBytesOut: counter('link_bytes', LINK_BYTES, { direction: 'out' }),
  linkStalls: counter('link_stalls', 'Times a link was found full.'),
  holdsTotal: counter('holds', 'Times a connection was paused because its subscribers were slow.'),
  shedsCritical: shed(0),
  shedsHigh: shed(1),
  shedsNormal: shed(2),
  shedsLow: shed(3),
  shedsBackground: shed(4),
  gapFrames: counter('gap_frames', 'Gaps reported to agents.'),
  gapMessages: counter('gap_messages', 'Messages missed in reported gaps, where the number is known.'),
  protocolErrors: counter('protocol_errors', 'Frames and messages refused because they break the protocol.'),
  httpSuccesses: counter('http_requests', HTTP, { status: '2xx' }),
  httpRefusals: counter('http_requests', HTTP, { status: '4xx' }),
  httpFailures: counter('http_requests', HTTP, { status: '5xx' }),
  cpuUser: counter('cpu_seconds', CPU, { mode: 'user' }),
  cpuSystem: counter('cpu_seconds', CPU, { mode: 'system' }),
  restarts: counter('restarts', 'Times the process of this shard was replaced.'),
  mailboxes: gauge('mailboxes', 'Mailboxes.'),
  mailboxMessages: gauge('mailbox_messages', 'Messages in mailboxes, including those in flight.'),
  mailboxBytes: gauge('mailbox_bytes', 'Bytes of the messages in mailboxes.'),
  mailboxInFlight: gauge('mailbox_in_flight', 'Messages delivered to consumers and not yet acked.'),
  mailboxesUnderPressure: gauge('mailboxes_under_pressure', UNDER_PRESSURE, { state: 'pressed' }),
  mailboxesEmergency: gauge('mailboxes_under_pressure', UNDER_PRESSURE, { state: 'emergency' }),
  mailboxReturned: counter(
    'mailbox_returned',
    'Messages returned to their mailbox because the path to their consumer was full.',
  ),
  mailboxDelayed: gauge('mailbox_delayed', 'Messages in mailboxes that are still delayed.'),
  mailboxBacklog: gauge(
    'mailbox_backlog',
    'Messages in mailboxes that are due and not in flight. Copies do not count.',
  ),
  journalBytes: gauge('journal_bytes', 'Bytes in the files of the journals.'),
  mailboxStored: counter('mailbox_stored', 'Messages journaled, once for each mailbox.'),
  mailboxDeliveries: counter('mailbox_deliveries', 'Messages handed from mailboxes to consumers.'),
  mailboxRedeliveries: counter(
    'mailbox_redeliveries',
    'Deliveries of messages that a consumer may have received before.',
  ),
  mailboxAcks: counter('mailbox_acks', 'Messages acked by consumers.'),
  breakersOpen: gauge('breakers_open', 'Circuit breakers of consumers that are open or half-open.'),
  breakersOpened: counter('breaker_changes', BREAKERS, { state: 'open' }),
  breakersHalfOpened: counter('breaker_changes', BREAKERS, { state: 'half-open' }),
  breakersClosed: counter('breaker_changes', BREAKERS, { state: 'closed' }),
  mailboxExpired: counter('mailbox_expired', 'Messages removed from mailboxes because they expired.'),
  mailboxPurged: counter('mailbox_purged', 'Messages that an admin deleted, alone or with their mailbox.'),
  tasksWaiting: gauge('tasks', OPEN_TASKS, { state: 'waiting' }),
  tasksWorking: gauge('tasks', OPEN_TASKS, { state: 'working' }),
  tasksAsking: gauge('tasks', OPEN_TASKS, { state: 'asking' }),
  tasksSuspended: gauge(
    'tasks_suspended',
    'Durable tasks that wait without a worker. They also count as waiting or asking.',
  ),
  tasksFinished: gauge('task_records', 'Finished tasks whose records are kept, in memory or on disk.'),
  archiveTasks: gauge('archive_tasks', 'Finished tasks on disk, copies included.'),
  archiveBytes: gauge('archive_bytes', 'Bytes of the finished tasks on disk.'),
  archiveLimit: gauge(
    'archive_limit_bytes',
    'The size at which the archive stops growing: archiveSize, or less on a small disk.',
  ),
  mailboxTakeovers: counter(
    'mailbox_takeovers',
    'Copies that began to take over because their home was gone.',
  ),
  mailboxesUncopied: gauge(
    'mailboxes_uncopied',
    'Mailboxes that need a copy on another node, and have no whole one.',
  ),
  standbysCold: gauge('standbys_cold', 'Large mailboxes whose standby is still to be filled.'),
  standbysRefused: gauge(
    'standbys_refused',
    'Large mailboxes whose witness keeps no standby, for example because it lacks room.',
  ),
  standbysClaimed: counter('standbys_claimed', 'Standbys that have become copies.'),
  archiveUncopied: gauge(
    'archive_uncopied_mailboxes',
    'Mailboxes whose copy may lack some of their archived tasks.',
  ),
  evictedRead: counter('archive_evicted', EVICTED_TASKS, { result: 'read' }),
  evictedUnread: counter('archive_evicted', EVICTED_TASKS, { result: 'unread' }),
  tasksUnarchived: counter(
    'archive_lost',
    'Finished tasks that were dropped because the archive could not store them.',
  ),
  damageFoundAt: gauge(
    'damage_found_timestamp_seconds',
    'When the node last found damage in its data directory, or 0.',
  ),
  damagedBytes: gauge(
    'damaged_bytes',
    'Bytes of journals that were unreadable or missing, up to a week before that.',
  ),
  damagedMailboxes: gauge(
    'damaged_mailboxes',
    'Mailboxes that went on without a whole copy after that damage.',
  ),
  budgetRefusals: counter('budget_refusals', 'Times that a budget has refused model calls or a subtask.'),
  budgetFailures: counter('budget_failures', 'Tasks that have failed with the cause budget.'),
  tasksAsked: counter('tasks_asked', 'New tasks that were stored.'),
  tasksDone: counter('tasks_ended', ENDED_TASKS, { state: 'done' }),
  tasksFailed: counter('tasks_ended', ENDED_TASKS, { state: 'failed' }),
  tasksCancelled: counter('tasks_ended', ENDED_TASKS, { state: 'cancelled' }),
  deadLetters: gauge('dead_letters', 'Dead letters that are kept.'),
  deadLetterBytes: gauge('dead_letter_bytes', 'Bytes of the dead letters that are kept.'),
  diedNetworkTimeout: died(0),
  diedAgentUnavailable: died(1),
  diedMessageCorruption: died(2),
  diedCircuitBreaker: died(3),
  diedPoisonMessage: died(4),
  diedUnknownError: died(5),
  deadLettersTooMany: counter('dead_letters_dropped', DROPPED, { reason: 'size' }),
  deadLettersTooOld: counter('dead_letters_dropped', DROPPED, { reason: 'age' }),
  deadLettersReplayed: counter('dead_letters_replayed', 'Dead letters that were replayed.'),
  deadLettersPurged: counter('dead_letters_purged', 'Dead letters that were purged.'),
  forecasts: gauge('forecasts', 'Open warnings about trends of this node. Only shard 0 reports it.'),
  journalUnread: gauge(
    'journal_unread',
    'Fraction of its journal that a starting shard has yet to read, from 0 to 1.',
  ),
  historyBytes: gauge('history_bytes', 'Bytes of the messages that are kept for replay.'),
  historyAge: gauge('history_oldest_seconds', 'Age of the oldest message that is kept for replay.'),
  historyMessages: gauge('history_messages', 'Messages that are kept for replay.'),
  replays: counter('replays', 'Subscriptions that started or resumed with messages from the history.'),
  replayed: counter('replayed', 'Messages from the history that were queued for agents.'),
  retained: gauge('retained', 'Topics that have a last value.'),
  payloadPoolBytes: gauge(
    'payload_pool_bytes',
    'Bytes of large payloads on their way to readers and mailboxes.',
  ),
  memoryLimit: gauge('memory_limit_bytes', 'Memory that the node may use. Only shard 0 reports it.'),
  memoryUsed: gauge('memory_used_bytes', 'Memory that counts towards that limit. Only shard 0 reports it.'),
  memoryPressure: gauge(
    'memory_pressure',
    '1 while the node refuses assured messages for lack of memory, and 2 while it also holds publishers. Only shard 0 reports it.',
  ),
  certificateExpiry: gauge(
    'certificate_expiry_time_seconds',
    'When the certificate expires (Unix time), or an authority in its chain if that is sooner. 0 without TLS. Only shard 0 reports it.',
  ),
  certificateLifetime: gauge(
    'certificate_lifetime_seconds',
    'The whole time for which that certificate is valid. Only shard 0 reports it.',
  ),
  keyFetchFailing: gauge(
    'key_fetch_failing',
    '1 if the last fetch of the keys for tokens has failed. Only shard 0 reports it.',
  ),
  rightsFailing: reloadFailing('rights'),
  keysFailing: reloadFailing('keys'),
  secretsFailing: reloadFailing('secrets'),
  certificateFailing: reloadFailing('certificate'),
  retainedBytes: gauge('retained_bytes', 'Bytes of shared memory used by last values.'),
  nodes: gauge('nodes', 'Other nodes that this node has a link to.'),
  nodeSick: gauge(
    'node_sick',
    '1 while this node of a cluster cannot store, because of its disk or a shard.',
  ),
  nodeFramesIn: counter('node_frames', NODE_FRAMES, { direction: 'in' }),
  nodeBytesIn: counter('node_bytes', NODE_BYTES, { direction: 'in' }),
  nodeFramesOut: counter('node_frames', NODE_FRAMES, { direction: 'out' }),
  nodeBytesOut: counter('node_bytes', NODE_BYTES, { direction: 'out' }),
  nodeBatchesOut: counter('node_batches', 'Batches sent over links to other nodes.'),
};

/** The counter names, in the order of their cells. */
export const COUNTER_NAMES = (Object.keys(C) as CounterName[]).sort((a, b) => C[a] - C[b]);

/** The cells of the gauges, which a restarted engine resets to zero. */
export const GAUGE_CELLS: readonly number[] = COUNTER_NAMES.filter(
  (name) => METRICS[name].kind === 'gauge',
).map((name) => C[name]);
