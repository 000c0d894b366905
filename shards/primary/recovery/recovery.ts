/**
 * The recovery of one node. It runs in the primary, outside the path of messages.
 *
 *   survey ─▶ rules ─▶ record ─▶ orders ─▶ shards and supervisors
 *                        ▲ ▼
 *                    other nodes
 *
 * Only the acting node surveys the cluster and takes commands. Every node derives its own orders from its record.
 * No action is a call, so each is safe to repeat, and a node that was away catches up.
 *
 * These parts write to the record:
 *
 *   healer.ts       proposes and runs plans, by the rules in plans.ts, progress.ts and actions.ts
 *   commands.ts     begins, approves and undoes what people ask for
 *   supervisors.ts  shares workers among the supervisors, and notes their crashes
 *   forecasts.ts    warns of trends, by the rules in trends.ts, filling.ts and slowing.ts
 *   node-watch.ts   reports lost nodes and this node's overload, and ends its emergency by the rule in low-load.ts
 *   node-events.ts  notes what this node does by itself
 *   record-sync.ts  brings the entries of other nodes
 */

import { isDeepStrictEqual } from 'node:util';
import type { BrokerConfig } from '../../../lib/config/index.js';
import { FlowbusError } from '../../../lib/errors.js';
import { sleep } from '../../../lib/repeating.js';
import { MINUTE } from '../../../lib/telemetry/figures.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import { NO_ORDERS, type Orders } from '../../live/control/orders.js';
import type { KeptEntry, RecoveryCall } from '../../live/control/queries/recovery.js';
import type { Answer } from '../../live/control/query.js';
import { failed } from '../../serving/admin/answers.js';
import { ordersOf } from './actions.js';
import { Announcer } from './announcer.js';
import { ClusterClient } from './cluster-client.js';
import { Commands } from './commands.js';
import { Forecasts, type Gauges } from './forecasts.js';
import { Healer } from './healer.js';
import { NodeEvents } from './node-events.js';
import { NodeWatch, type ShardLoad } from './node-watch.js';
import { RecoveryRecord } from './record.js';
import { RecordFile } from './record-file.js';
import { RecordSync } from './record-sync.js';
import { pageOf, shown } from './record-view.js';
import { Supervisors } from './supervisors.js';

/** All values are milliseconds. */
export interface RecoveryTiming {
  /** The pause between two rounds. While a step runs, rounds come four times as often. */
  roundInterval: number;
  /** How long a shard must be saturated before its node is overloaded. The node adds shards long before. */
  overloadTime: number;
  /** The pause between two samples for forecasts. All spans of their rules scale with it. */
  forecastInterval: number;
}

export const RECOVERY_TIMING: RecoveryTiming = {
  roundInterval: 2000,
  overloadTime: 10_000,
  forecastInterval: MINUTE,
};

export interface RecoveryParts {
  readonly config: Pick<BrokerConfig, 'node' | 'dataDir' | 'journalSize' | 'recovery'>;
  readonly timing: RecoveryTiming;
  readonly log: NodeLog;
  /** Has a shard ask the cluster. Resolves with null if no shard answers. */
  readonly call: (call: ClusterCall) => Promise<ClusterReply | null>;
  readonly loads: () => readonly ShardLoad[];
  /** Called when the orders for this node have changed. */
  readonly onOrders: (orders: Orders) => void;
  /** Gets the number of open forecasts after each sample. */
  readonly onForecasts: (count: number) => void;
}

type CommandCall = RecoveryCall & { call: 'act' | 'approve' | 'undo' };

export class Recovery {
  readonly record: RecoveryRecord;
  readonly events: NodeEvents;
  readonly #parts: RecoveryParts;
  readonly #cluster: ClusterClient;
  readonly #file: RecordFile;
  readonly #announcer: Announcer;
  readonly #sync: RecordSync;
  readonly #supervisors: Supervisors;
  readonly #commands: Commands;
  readonly #healer: Healer;
  readonly #watch: NodeWatch;
  readonly #forecasts: Forecasts;
  #orders = NO_ORDERS;
  #timer: NodeJS.Timeout | undefined;

  constructor(parts: RecoveryParts) {
    const { config, call, timing, log, onForecasts } = parts;
    this.#parts = parts;
    this.#cluster = new ClusterClient(call);
    this.record = new RecoveryRecord(config.node);
    this.events = new NodeEvents(this.record, config.node);
    this.#file = new RecordFile(config.dataDir, this.record, log);
    this.#announcer = new Announcer(() => this.#file.save(), call);
    this.#sync = new RecordSync(this.record, this.#cluster);
    this.#supervisors = new Supervisors(this.record);
    this.#commands = new Commands(this.record, this.#supervisors);
    this.#healer = new Healer(this.record, this.#supervisors);
    this.#watch = new NodeWatch(this.record, config.node, timing.overloadTime);
    this.#forecasts = new Forecasts({
      config,
      interval: timing.forecastInterval,
      report: (findings) => {
        this.record.report('forecast', findings, 'The bus no longer sees this trend.');
        onForecasts(findings.length);
      },
      log,
    });
    this.record.onChange = (entry) => {
      if (entry !== null) {
        this.#log(entry);
        this.#announcer.changed(entry);
      }
      this.#giveOrders();
    };
  }

  /** The orders that are in force on this node. */
  get orders(): Orders {
    return this.#orders;
  }

  /** Call this before the shards start, so that they obey the orders of the last run from their first message. */
  load(): Promise<void> {
    return this.#file.load();
  }

  start(gauges: Gauges): void {
    this.#timer = setInterval(() => this.#tick(), this.#parts.timing.roundInterval / 4).unref();
    // This ends an overload of the last run. The first round would otherwise make a plan for it.
    this.#tick();
    void this.#runRounds();
    this.#forecasts.start(gauges);
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#forecasts.stop();
  }

  /** Call this after `stop`. Never rejects. */
  async save(): Promise<void> {
    await Promise.all([this.#file.save(), this.#forecasts.save()]);
  }

  /** An error becomes a `failed` answer. */
  async answer(call: RecoveryCall): Promise<Answer> {
    const { node, recovery: mode } = this.#parts.config;
    try {
      switch (call.call) {
        case 'list':
          return {
            op: 'record',
            page: { node, mode, ...pageOf(this.record.entries, call.filter, Date.now()) },
          };
        case 'show':
          return { op: 'entry', entry: shown(this.#commands.find(call.id)) };
        case 'supervise': {
          const orders = ordersOf(this.record.open, node, Date.now());
          return { op: 'assignment', assignment: this.#supervisors.heard(call.report, orders) };
        }
        case 'exchange':
          return { op: 'changes', changes: this.#sync.answer(call) };
        default:
          return { op: 'entry', entry: shown(await this.#obey(call)) };
      }
    } catch (error) {
      if (error instanceof FlowbusError) return failed(error);
      this.#parts.log.error({ err: error }, 'a call to recovery has failed');
      return failed(new FlowbusError('INTERNAL'));
    }
  }

  /** Resolves when the disk and the other nodes have the change. */
  async #obey(call: CommandCall): Promise<KeptEntry> {
    const members = await this.#cluster.members();
    // This node may have just begun to act, and lack what its predecessor did.
    await this.#sync.exchangeWith(members.others);
    const entry = await this.#carryOut(call);
    await Promise.all([this.#file.save(), this.#sync.exchangeWith(members.others)]);
    return entry;
  }

  async #carryOut(call: CommandCall): Promise<KeptEntry> {
    const commands = this.#commands;
    if (call.call === 'undo') return commands.undo(commands.find(call.id), call.by, Date.now());
    const seen = await this.#cluster.look(
      (call.call === 'act' ? call.command : commands.find(call.id)).subject,
    );
    if (call.call === 'act') return commands.act(call.command, seen, Date.now());
    return commands.approve(commands.find(call.id), seen, call.by, Date.now());
  }

  #tick(): void {
    const { config, loads } = this.#parts;
    this.#watch.load(config.recovery === 'off' ? [] : loads(), performance.now(), Date.now());
    this.#giveOrders();
    void this.#file.save();
    void this.#announcer.flush();
  }

  async #runRounds(): Promise<void> {
    const { timing, log } = this.#parts;
    for (let quarter = 0; this.#timer !== undefined; quarter++) {
      if (quarter % 4 === 0 || this.record.open.some(({ state }) => state === 'running'))
        await this.#round().catch((error) => log.debug({ err: error }, 'a round of recovery has failed'));
      await sleep(timing.roundInterval / 4, { ref: false });
    }
  }

  async #round(): Promise<void> {
    const { node, recovery: mode } = this.#parts.config;
    const members = await this.#cluster.members();
    this.#watch.members(members, Date.now());
    if (members.acting !== node) return this.#healer.resign();
    await this.#sync.exchangeWith(members.others);
    const { subjects } = this.#healer;
    if (mode === 'off' && subjects.length === 0) return this.#healer.resign();
    const survey = await this.#cluster.survey(subjects);
    // The agents of a node that stops look as if they had left.
    if (this.#timer === undefined) return;
    const { serial } = this.record;
    this.#healer.round(mode, subjects, survey, Date.now());
    if (this.record.serial > serial) await this.#sync.exchangeWith(members.others);
  }

  #giveOrders(): void {
    const orders = ordersOf(this.record.open, this.#parts.config.node, Date.now());
    if (isDeepStrictEqual(orders, this.#orders)) return;
    this.#orders = orders;
    this.#parts.onOrders(orders);
  }

  /** Events have their own lines in the log. */
  #log({ id, state, steps, why, what, outcome, by }: KeptEntry): void {
    if (steps.length === 0) return;
    const fields = { id, state, why, ...(by !== null && { by }) };
    if (state === 'proposed')
      this.#parts.log.warn(fields, `recovery proposes: ${what} Run: flowbus recovery approve ${id}`);
    else this.#parts.log.info(fields, `recovery: ${what} ${outcome}`.trimEnd());
  }
}
