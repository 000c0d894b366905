/** The kinds of faults that a run can show. */

export interface Finding {
  kind: FindingKind;
  /** Names the agent, the message and the time. */
  text: string;
}

/** The promise that each kind of finding breaks. */
export const RIGHT = {
  'deaf-subscriber':
    'A subscriber hears every message published after its subscribe() resolves, unless a justified gap event reports the loss.',
  'deaf-after-break':
    'An agent hears every message published after its reconnect event. A gap event reports the messages that it missed.',
  'needless-gap': 'An agent gets a gap event only when something has gone wrong.',
  'sender-mixed-up': 'A message arrives, and names the agent that published it.',
  'loses-after-hang':
    'A subscriber that recovers from a hang slows its publishers again and loses nothing more. Gap events report its earlier losses.',
  'slow-subscriber-loses': 'A slow subscriber loses nothing as long as it keeps finishing messages.',
  'misses-latest': "A subscription with `whenSlow: 'latest'` gets the newest message of each topic.",
  'old-value-stays': 'Every subscriber of a topic ends with the value that was published last.',
  'old-value-kept': 'The broker keeps the value that was published last, and gives it to new subscribers.',
  'foreign-reply': 'A reply reaches the agent that asked, as the answer to that question.',
  'heard-twice': 'A subscription hears each live message once.',
  'wrong-order': 'A subscription hears the messages of one sender, topic and lane in order.',
  'wrong-topic': 'A subscription hears the topics that its pattern matches.',
  'never-settles': 'Each call to flowbus settles.',
  'work-lost': 'A group handles each message that was acknowledged to its publisher.',
  'needless-repeat':
    'A message is redelivered only when its worker failed, outlived its lease, or lost its ack with a connection or a process.',
  'innocent-blamed': 'Only messages that fail by themselves become dead letters.',
  'too-many-at-once': 'An agent works on no more messages at a time than its maxInFlight.',
  'repeat-unmarked': 'A group gets each message at most once without the `redelivered` mark.',
  'key-shared': 'Only one job of a key runs at a time, as long as its worker keeps its lease.',
  'key-out-of-order': 'The jobs of one key and priority start in the order in which they were stored.',
  'tenant-over-limit': 'No more tasks of a tenant run at a time than its tenantConcurrency allows.',
  'wrong-host': 'Sticky workers keep a task, its subtasks and its conversation on one host.',
  'delivered-early': 'A delayed message is never delivered early.',
  'critical-waits': 'A critical message overtakes every backlog, including the one inside a busy agent.',
  'background-starves': 'At least 1 in 31 deliveries of a mailbox is a background message while any waits.',
  'task-never-ends': 'Every confirmed task ends, keeps its record, and its asker learns of the end.',
  'task-twice': 'The same asker, target and id find the same task.',
  'outdated-read':
    'With replicas 2, no node shows an earlier state of a task than somebody has seen, or calls it unknown.',
  'wrong-end':
    'A task has one end. That is the result of its handler, or a failure or a cancel with a cause.',
  'wrong-steps': 'Every follower gets the same steps, each once and in order, and the end last.',
  'lost-worker-writes': 'A worker that has lost a task cannot write to it.',
  'task-shared': 'One worker has a task at a time, unless it is cut off from the home of the task.',
  'needless-attempt': 'A healthy worker keeps its task, also when the shard or the node of the task is lost.',
  'sick-node-keeps-work': 'With replicas 2, a node that cannot store gives up its mailboxes within 15 s.',
  'on-two-shards': 'A node has each mailbox, and each copy, on one shard.',
  'step-runs-again': 'A step whose result is stored never runs again, unless a fresh retry asks for that.',
  'promise-lost': 'The first value of a promise stands, and reaches each task that waits for it in time.',
  'replay-differs': 'Each run of a durable handler gets the same results, answers and notes.',
  'asked-again': 'A durable task does not repeat a question whose answer was acknowledged.',
  'wakes-early': 'A sleep, and the timeout of a question, never end early.',
  'wrong-text':
    'A follower gets the whole text of a durable task, each piece once, across suspensions and crashes.',
  'suspension-counts': 'A suspension uses no attempt.',
  'budget-miscounts':
    'A named budget counts each stored call once, and an attempt that has ended holds no reservation.',
  'update-lost': 'An update of a shared state that has resolved stays, in its place.',
  'update-doubled': 'Each update of a durable handler is applied once, whatever crashes.',
  'budget-exceeded': 'A named budget is exceeded by at most the error of its estimates.',
  orphan: 'The children of a cancelled or failed task end too.',
  'task-leftovers': 'An ended task leaves no job behind, and the gauges count the tasks that exist.',
  'unexpected-error': 'Every failed call and every error event has a cause.',
  leftovers:
    'After all agents have left, the broker keeps no sessions, subscriptions, holds or waiting messages.',
  crash: 'The broker and the SDK catch their own errors.',
} as const;

export type FindingKind = keyof typeof RIGHT;
