/**
 * Bugs that the product had, or could have. A test puts one back while the compiled product loads, to prove that
 * the simulator finds it. Run one with `npm run simulate -- --relapse NAME`.
 */
import { readFileSync } from 'node:fs';
import { register } from 'node:module';
import type { FindingKind } from './findings.js';
import type { ChangedModule } from './relapse-hook.js';
import type { ScenarioName } from './scenarios.js';

/** A patch that replaces the text `right` with `wrong` in `file`, a path below `dist/`. */
export interface Replacement {
  readonly file: string;
  readonly right: string;
  readonly wrong: string;
}

export interface Relapse extends Replacement {
  readonly finding: FindingKind;
  /** A scenario in which the fault is frequent. */
  readonly scenario: ScenarioName;
  /** The number of shards per node, if the fault is rare with other numbers. */
  readonly shards?: number;
  /** The test searches from this seed on. It showed the fault when it was chosen, which saves time. */
  readonly seed: number;
}

export const RELAPSES: Record<string, Relapse> = {
  /** A handler gets its answer, and goes on, while all places of its tenant are taken. */
  'answer-without-place': {
    finding: 'tenant-over-limit',
    scenario: 'tenants',
    seed: 17,
    file: 'shards/tasks/attempts/places.js',
    right: 'export async function takePlace(task) {',
    wrong: 'export async function takePlace(task) { setIdle(task, false); return true;',
  },
  /** A subtask goes to any host. */
  'subtask-without-host': {
    finding: 'wrong-host',
    scenario: 'sticky',
    seed: 1,
    file: 'shards/tasks/index/sticky.js',
    right: 'hosts.areOn("machine");',
    wrong: 'false;',
  },
  /** A shard sends a topic id to a peer without announcing it to that peer. */
  'third-shard-deaf': {
    finding: 'deaf-subscriber',
    scenario: 'talk',
    seed: 4,
    file: 'shards/live/routing/peer.js',
    right: 'if (path.knownTopics.has(topic.index)) return;',
    wrong: `        this.#cycle.announced ??= new Set();
        if (this.#cycle.announced.has(topic.id))
            return;
        this.#cycle.announced.add(topic.id);
`,
  },
  /** A named budget relies on what the task has settled, and so counts a repeated report again. */
  'budget-counts-twice': {
    finding: 'budget-miscounts',
    scenario: 'budgets',
    seed: 11,
    file: 'shards/tasks/budgets/rules.js',
    right: 'laterOf(known?.models ?? {}, settled)',
    wrong: 'settled',
  },
  /** A named budget grants a call without regard to the running calls of other tasks. */
  'reservations-ignored': {
    finding: 'budget-exceeded',
    scenario: 'budgets',
    seed: 2,
    file: 'shards/tasks/budgets/rules.js',
    right: 'others + reservedBy(next, 0)',
    wrong: 'reservedBy(next, 0)',
  },
  /**
   * A new agent reuses the sender number of one that left, while the old agent's messages are still queued.
   */
  'reused-sender-number': {
    finding: 'sender-mixed-up',
    scenario: 'visits',
    seed: 58,
    file: 'shards/live/routing/sender-ids.js',
    right: ' && (this.#settled - since | 0) > 0',
    wrong: '',
  },
  /**
   * A subscriber that was stuck never slows its publisher again, and loses messages whenever it is behind.
   */
  'once-stuck-loses-forever': {
    finding: 'loses-after-hang',
    scenario: 'hangs',
    seed: 5,
    file: 'shards/base/queues/pressure.js',
    right: 'if (this.state === PressureState.shedding) this.state = PressureState.holding;',
    wrong: '',
  },
  /** Retained values from different links are delivered in arrival order, so an older one can win. */
  'scripts-last-word': {
    finding: 'old-value-stays',
    scenario: 'values',
    seed: 3,
    file: 'shards/live/routing/inbound.js',
    right: 'this.#valueArrives(ids, run)',
    wrong: `'due'`,
  },
  /** All connections have the same reply address and correlation. */
  'foreign-reply': {
    finding: 'foreign-reply',
    scenario: 'questions',
    seed: 4,
    file: 'shards/serving/connections/json-requests.js',
    right: 'import { randomBytes } from "node:crypto";',
    wrong: 'const randomBytes = (size) => Buffer.alloc(size);',
  },
  /** During a handover the new shard also delivers the messages from before the cut. */
  'both-shards-deliver': {
    finding: 'heard-twice',
    scenario: 'talk',
    seed: 4,
    file: 'shards/live/routing/cut.js',
    right: 'return !isBefore;',
    wrong: 'return true;',
  },
  /** A session is handed over while its old shard still owes it an overtaken last value. */
  'owed-value-stays-behind': {
    finding: 'old-value-stays',
    scenario: 'values',
    seed: 4,
    file: 'shards/serving/handover/departures.js',
    right: 'retained.giveOwed(exchange)',
    wrong: '[].values()',
  },
  /** Bytes are not written again after a failed flush, and the next flush reports success. */
  'flush-forgotten': {
    finding: 'work-lost',
    scenario: 'disks',
    seed: 4,
    file: 'shards/stored/journal/flusher.js',
    right: 'of this.parts)',
    wrong: 'of [])',
  },
  /** A step of a task counts as safe although its flush has failed. */
  'unflushed-step-shown': {
    finding: 'task-never-ends',
    scenario: 'tasks',
    seed: 10,
    file: 'shards/stored/mailboxes/mailbox-writer.js',
    right: 'write.outwaitsFlush = true;',
    wrong: '',
  },
  /** A replay runs the steps that have a checkpoint. */
  'checkpoints-ignored': {
    finding: 'step-runs-again',
    scenario: 'durable',
    seed: 1,
    file: 'lib/client/tasks/durable/steps.js',
    right: 'replay.checkpoints.get(name)',
    wrong: 'undefined',
  },
  /** A replay does not get the stored answers. */
  'answers-forgotten': {
    finding: 'asked-again',
    scenario: 'durable',
    seed: 1,
    file: 'lib/client/tasks/questions.js',
    right: 'durable?.replay.takeQuestion(encoded.bytes)',
    wrong: 'undefined',
  },
  /** The answer to a question beside a step or an onQuestion counts as used by that. */
  'answer-taken-by-step': {
    finding: 'replay-differs',
    scenario: 'durable',
    seed: 12,
    file: 'lib/client/tasks/durable/scopes.js',
    right: 'hooks && new hooks.AsyncLocalStorage()',
    wrong: 'undefined',
  },
  /** A replay does not find the receipt of its update, and applies it again. */
  'write-without-receipt': {
    finding: 'update-doubled',
    scenario: 'state',
    seed: 1,
    file: 'shards/tasks/state/states.js',
    right: 'return this.#repeat(known, query);',
    wrong: 'this.#store.drop(known);',
  },
  /** A second value of a promise replaces the first. */
  'last-value-wins': {
    finding: 'promise-lost',
    scenario: 'durable',
    seed: 1,
    file: 'shards/tasks/promises/values.js',
    right: 'return value.stored.state;',
    wrong: 'this.drop(value);',
  },
  /** A value reaches only the tasks that wait already. */
  'early-value-lost': {
    finding: 'promise-lost',
    scenario: 'durable',
    seed: 1,
    file: 'shards/tasks/promises/promises.js',
    right: 'wait !== null && this.#valueFor(wait) !== undefined',
    wrong: 'wait?.until === null',
  },
  /** A sleep ends 200 ms too soon. */
  'sleep-cut-short': {
    finding: 'wakes-early',
    scenario: 'durable',
    seed: 1,
    file: 'lib/client/tasks/durable/durable.js',
    right: 'pauseUntil(ownEnd)',
    wrong: 'pauseUntil(ownEnd - 200)',
  },
  /** A replay sends the text that followers have had. */
  'replay-writes-again': {
    finding: 'wrong-text',
    scenario: 'durable',
    seed: 1,
    file: 'lib/client/tasks/running-task.js',
    right: ' && !this.#attempt.durable?.isSilent',
    wrong: '',
  },
  /** A task that wakes begins a new attempt. */
  'wake-uses-attempt': {
    finding: 'suspension-counts',
    scenario: 'durable',
    seed: 1,
    file: 'shards/tasks/commands/worker.js',
    right: '? "resumed" : "begin"',
    wrong: '? "begin" : "begin"',
  },
  /** The home of a subtask does not tell the suspended parent of its end. */
  'parent-not-told': {
    finding: 'task-never-ends',
    scenario: 'durable',
    seed: 1,
    file: 'shards/tasks/subtasks/waking.js',
    right: 'this.#news.add(task);',
    wrong: ';',
  },
  /** After a restart or a takeover, a suspended task does not wake for its subtasks. */
  'restart-forgets-subtasks': {
    finding: 'task-never-ends',
    scenario: 'durable',
    seed: 7,
    file: 'shards/tasks/tasks.js',
    right: 'adopted: (task) => this.#waking.follow(task),',
    wrong: 'adopted: (task) => { this.#waking.follow(task); this.#waking.forget(task); },',
  },
  /** A mailbox hands out a message although another one holds its key. */
  'keys-ignored': {
    finding: 'key-shared',
    scenario: 'retirements',
    seed: 1,
    file: 'shards/stored/mailbox-queue/mailbox.js',
    right: '!entry.holdsKey && !this.#keys.hold(entry)',
    wrong: 'false',
  },
  /** Each delay ends 200 ms too soon. */
  'delays-cut-short': {
    finding: 'delivered-early',
    scenario: 'work',
    seed: 1,
    file: 'shards/stored/mailbox-queue/mailbox.js',
    right: 'EntryState.delayed, due)',
    wrong: 'EntryState.delayed, due - 200)',
  },
  /** A retiring node does not tell the next home of a mailbox which workers hold its jobs. */
  'retire-runs-jobs-twice': {
    finding: 'needless-repeat',
    scenario: 'retirements',
    seed: 1,
    file: 'shards/stored/replication/replication.js',
    right: 'this.#handovers.passLeases(replica, MAX_LEASE_REQUESTS);',
    wrong: '',
  },
  /** Home and copy each form a new pair without a vote, so both sides of a partition work on the same tasks. */
  'two-homes': {
    finding: 'wrong-end',
    scenario: 'partitions',
    seed: 22,
    file: 'shards/live/control/placement.js',
    right: '> 1 ? 2 : 1;',
    wrong: '> 1 ? 1 : 1;',
  },
  /** A damaged home goes on, and trims its copy to what it has left. */
  'damaged-home-goes-on': {
    finding: 'task-never-ends',
    scenario: 'damage',
    seed: 2,
    file: 'shards/live/control/placement.js',
    right: 'if (!isDamaged(placement, keeper, reach))',
    wrong: 'if (true)',
  },
  /** The gateway chooses a shard anew for each request, although the load has changed since the first. */
  'choice-forgotten': {
    finding: 'on-two-shards',
    scenario: 'retirements',
    shards: 2,
    seed: 11,
    file: 'shards/serving/cluster/new-homes.js',
    right: 'this.#chosen.get(name) ?? this.#chosenBefore.get(name) ?? ',
    wrong: '',
  },
  /** A restarted gateway chooses a shard for a copy before all shards have listed theirs. */
  'lists-not-awaited': {
    finding: 'on-two-shards',
    scenario: 'homes',
    seed: 46,
    file: 'shards/serving/cluster/new-homes.js',
    right: '!this.#table.hasHeard(slot)',
    wrong: 'false',
  },
  /** A home that is cut off answers reads by itself. */
  'cut-off-home-answers': {
    finding: 'outdated-read',
    scenario: 'partitions',
    seed: 10,
    file: 'shards/tasks/life/confirming.js',
    right: 'if (isCurrent)',
    wrong: 'if (true)',
  },
  /** The old shard of a handover writes the whole backlog into the socket, where nothing can overtake it. */
  'moved-agent-deaf-to-critical': {
    finding: 'critical-waits',
    scenario: 'alarms',
    seed: 7,
    file: 'shards/serving/handover/departures.js',
    right: 'session.spillAnswers(sink);',
    wrong: `const { sendLimit } = session.window;
        session.window.sendLimit = Infinity;
        Object.defineProperty(sink, 'unsent', { value: 0 });
        while (!sink.isClosing && !session.lanes.empty) session.flush(exchange.now);
        session.window.sendLimit = sendLimit;`,
  },
  /** A presence event in the backlog of a moving agent is lost, because the new shard does not know its sender. */
  'moved-agent-loses-presence': {
    finding: 'needless-gap',
    scenario: 'alarms',
    seed: 1,
    file: 'shards/live/routing/heard-ids.js',
    right: 'number === 0 ? this.#exchange.senders.bus : ',
    wrong: '',
  },
};

/** Call this before the file is loaded. Throws unless the file contains the text exactly once. */
export function putBack({ file, right, wrong }: Replacement): void {
  const url = new URL(`../../${file}`, import.meta.url);
  const parts = readFileSync(url, 'utf8').split(right);
  if (parts.length !== 2)
    throw new Error(
      `${file} has this text ${parts.length - 1} times, not once:\n${right}\nUpdate its entry in relapses.ts.`,
    );
  const data: ChangedModule = { url: url.href, source: parts.join(wrong) };
  register('./relapse-hook.js', import.meta.url, { data });
}
