/** The loop of `flowbus supervise`: it reports, lets the rules decide for each slot, and does what they say. */
import { randomBytes } from 'node:crypto';
import { hostname } from 'node:os';
import { endsWithin } from '../../../lib/client/clock.js';
import { describe, type FlowbusError } from '../../../lib/errors.js';
import { isTroubleOfNode } from '../../../lib/repeating.js';
import { isOutage } from '../../../lib/telemetry/recovery.js';
import {
  type Crash,
  MAX_CRASHES,
  MAX_WORDS,
  type SupervisorAnswer,
  supervisorId,
  workerName,
} from '../../../lib/telemetry/supervision.js';
import { note } from '../client.js';
import type { ClientOptions } from '../options.js';
import type { Output } from '../output.js';
import { busVariables, unbufferedOutput } from '../variables.js';
import { Brokers } from './brokers.js';
import { decide, ended, type Limits, Slot, type StopReason, takeRestart, withStandIns } from './rules.js';
import { renewalIn, TokenMaker } from './tokens.js';
import { WorkerProcesses } from './workers.js';

export interface SuperviseOptions extends ClientOptions, Limits {
  readonly capability: string;
  readonly max: number;
  readonly grace: number;
  readonly tokenCommand?: string;
}

/** Milliseconds between two reports. The short one applies while a task would have to wake a worker. */
const INTERVAL = 1000;
const SHORT_INTERVAL = 300;
/** A worker that has not connected after this time (ms) is named in a notice. */
const CONNECT_TIME = 10_000;

const STOPPING: Readonly<Record<StopReason, string>> = {
  drain: 'it is no longer needed',
  renew: 'it needs a new token',
  restart: 'recovery has ordered a restart',
  hung: 'it hangs',
};

export class Supervisor {
  readonly #options: SuperviseOptions;
  readonly #output: Output;
  readonly #key = randomBytes(16).toString('hex');
  readonly #id: string;
  readonly #slots: readonly Slot[];
  readonly #tokens: TokenMaker | null;
  readonly #brokers: Brokers;
  readonly #processes: WorkerProcesses;
  /** For each slot that has processes: what stops them, and the warnings that were given about them. */
  readonly #runs = new Map<Slot, { stop: AbortController; warned: Set<string> }>();
  #crashes: Crash[] = [];
  /** The code of the last report's error, or null. */
  #trouble: string | null = null;
  #isEnding = false;
  #wake = (): void => {};

  constructor(command: readonly string[], options: SuperviseOptions, output: Output) {
    this.#options = options;
    this.#output = output;
    this.#id = supervisorId({ capability: options.capability, key: this.#key });
    this.#slots = Array.from({ length: options.max }, (_, index) => new Slot(index + 1));
    this.#tokens = options.tokenCommand === undefined ? null : new TokenMaker(options.tokenCommand);
    this.#brokers = new Brokers(options, this.#tokens);
    this.#processes = new WorkerProcesses(command, options.grace);
  }

  /** Resolves after `end`, when no worker is left. Rejects if no broker accepts the first report. */
  async run(): Promise<void> {
    await this.#begin();
    while (!this.#isEnding || this.#runs.size > 0) {
      await this.#round();
      await this.#pause(this.#isEnding || this.#runs.size === 0 ? SHORT_INTERVAL : INTERVAL);
    }
    // Without a last report, the broker would keep this supervisor's portion from the others until it is forgotten.
    if (this.#trouble === null) await this.#report([]).catch(() => undefined);
  }

  end(): void {
    this.#isEnding = true;
    const workers = this.#runs.size;
    if (workers > 0) this.#note('ending', { workers }, 'draining the workers; a second signal kills them');
    this.#wake();
  }

  kill(): void {
    this.#processes.kill();
  }

  async #begin(): Promise<void> {
    const { capability, min, max, wait = 0, token } = this.#options;
    for (const giveUpAt = performance.now() + wait; ; await this.#pause(SHORT_INTERVAL)) {
      if (this.#isEnding) return;
      try {
        await this.#report([]);
        break;
      } catch (error) {
        const { code } = error as FlowbusError;
        if (isTroubleOfNode(error)) this.#noteTrouble(error as FlowbusError);
        else if (code !== 'CONNECT_FAILED' || performance.now() >= giveUpAt) throw error;
      }
    }
    const id = this.#id;
    this.#note(
      'supervising',
      { capability, id },
      `supervising ${min} to ${max} workers of ${capability} as ${id}`,
    );
    if (token !== undefined && this.#tokens === null)
      this.#note('warning', { code: 'NO_WORKER_TOKEN' }, 'workers get no token without --token-command');
  }

  async #round(): Promise<void> {
    const used = this.#slots.filter(({ phase }) => phase !== 'free');
    const answer = await this.#report(used).catch((error: FlowbusError) => this.#noteTrouble(error));
    const now = performance.now();
    const shared = {
      now,
      answer: answer && { ...answer, wanted: withStandIns(answer.wanted, used, answer.states, now) },
      isEnding: this.#isEnding,
    };
    for (const slot of this.#slots) {
      const state = answer?.states[used.indexOf(slot)];
      const silentFor = answer?.silences[used.indexOf(slot)] ?? null;
      const holdsJob = answer?.holdsJobs?.[used.indexOf(slot)];
      const mustRestart = takeRestart(slot, answer?.restarts ?? []);
      const move = decide(slot, { ...shared, state, silentFor, holdsJob, mustRestart }, this.#options);
      if (move === 'start') void this.#work(slot);
      else if (answer !== null) this.#warnOf(slot, answer, now);
      if (move !== null && move !== 'start') this.#stop(slot, move);
    }
  }

  async #report(used: readonly Slot[]): Promise<SupervisorAnswer> {
    const { capability, min, max } = this.#options;
    const crashes = [...this.#crashes];
    const answer = await this.#brokers.report({
      key: this.#key,
      host: hostname().slice(0, MAX_WORDS),
      capability,
      // Other supervisors take over the portion of one that ends.
      ...(this.#isEnding ? { min: 0, max: 0 } : { min, max }),
      slots: used.map(({ number }) => number),
      leaving: used.filter(({ isLeaving }) => isLeaving).map(({ number }) => number),
      isFailing: used.length > 0 && used.every(({ failures, hasConnected }) => failures > 1 && !hasConnected),
      crashes,
    });
    this.#crashes = this.#crashes.filter((crash) => !crashes.includes(crash));
    const [url] = this.#brokers.urls;
    if (this.#trouble !== null) this.#note('reconnect', { url }, `${url} answers`);
    this.#trouble = null;
    return answer;
  }

  /** Runs one worker from its token to the end of its last process. */
  async #work(slot: Slot): Promise<void> {
    const agentId = workerName(this.#id, slot.number);
    const stop = new AbortController();
    this.#runs.set(slot, { stop, warned: new Set() });
    this.#note('starting', { agentId }, `starting ${agentId}`);
    let how = 'got no token from --token-command';
    try {
      const token = await this.#tokens?.make(agentId);
      if (token !== undefined) slot.renewAt = performance.now() + renewalIn(token);
      how = 'does not start';
      if (!stop.signal.aborted)
        how = await this.#processes.run(this.#variables(agentId, token), stop.signal, (stream, line) =>
          this.#show(agentId, stream, line),
        );
    } catch (error) {
      this.#show(agentId, 'stderr', describe(error));
    }
    this.#runs.delete(slot);
    const crash = ended(slot, how.slice(0, MAX_WORDS), performance.now());
    if (crash !== null) {
      this.#crashes = [...this.#crashes, crash].slice(-MAX_CRASHES);
      this.#note(
        'crash',
        { agentId, ...crash },
        `${agentId} ${crash.how}; next start in ${crash.wait / 1000} s`,
      );
    }
    this.#wake();
  }

  #stop(slot: Slot, reason: StopReason): void {
    const agentId = workerName(this.#id, slot.number);
    this.#note('stopping', { agentId, reason }, `stopping ${agentId}: ${STOPPING[reason]}`);
    this.#runs.get(slot)?.stop.abort();
  }

  #variables(agentId: string, token: string | undefined): NodeJS.ProcessEnv {
    const { learnAddresses } = this.#options;
    return {
      ...process.env,
      ...unbufferedOutput(),
      ...busVariables({ ...this.#options, url: this.#brokers.urls }),
      FLOWBUS_SUPERVISED: '1',
      FLOWBUS_AGENT_ID: agentId,
      FLOWBUS_TOKEN: token,
      FLOWBUS_LEARN_ADDRESSES: learnAddresses === false ? 'off' : learnAddresses?.join(','),
    };
  }

  #warnOf(slot: Slot, answer: SupervisorAnswer, now: number): void {
    if (slot.unwellSince === null) return;
    const { hangAfter, capability } = this.#options;
    const agentId = workerName(this.#id, slot.number);
    const { warned } = this.#runs.get(slot)!;
    const warn = (code: string, text: string): void => {
      if (!warned.has(code)) this.#note('warning', { code, agentId, message: text }, text);
      warned.add(code);
    };
    if (!slot.hasConnected && now - slot.unwellSince >= Math.min(CONNECT_TIME, hangAfter / 2)) {
      const other = answer.stranger === null ? '' : `, but ${answer.stranger} works for ${capability}`;
      warn(
        'NOT_CONNECTED',
        `${agentId} has not connected yet${other}; a worker must use the name in FLOWBUS_AGENT_ID`,
      );
    }
    if (now - slot.unwellSince >= hangAfter && isOutage(answer.failing, answer.fellows))
      warn('OUTAGE', `${agentId} hangs, but so do most workers of ${capability}; it gets more time`);
  }

  #noteTrouble({ code, message }: FlowbusError): null {
    if (code !== this.#trouble)
      this.#note(
        'disconnect',
        { code, message },
        `no answer from a broker, so the workers stay as they are: ${message}`,
      );
    this.#trouble = code;
    return null;
  }

  #show(agentId: string, stream: 'stdout' | 'stderr', line: string): void {
    const text = this.#options.json
      ? JSON.stringify({ event: 'output', agentId, line })
      : `${agentId} | ${line}`;
    if (stream === 'stdout') this.#output.line(text);
    else this.#output.notice(text);
  }

  #note(event: string, fields: object, text: string): void {
    note(this.#output, this.#options.json === true, event, fields, text);
  }

  #pause(ms: number): Promise<unknown> {
    const woken = new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    return endsWithin(woken, ms);
  }
}
