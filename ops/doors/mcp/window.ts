/** One window of a host as an agent on the bus: its connection, its tasks and its messages. */
import { endsWithin } from '../../../lib/client/clock.js';
import type { Agent } from '../../../lib/client/index.js';
import { FlowbusError } from '../../../lib/errors.js';
import { counted } from '../../../lib/telemetry/format.js';
import type { ClientOptions } from '../../cli/options.js';
import { agentAsking } from '../agent-asking.js';
import { countOpen, stateOf } from '../asking-tools.js';
import { explanation } from '../explain.js';
import { folderName, join } from '../join.js';
import { Bell } from './bell.js';
import { Desk, whyStopped } from './desk.js';
import { Given } from './given.js';
import { Inbox } from './inbox.js';

/** A copy that a host starts only to probe the server has ended by then (ms), so it never takes the name. */
const JOIN_AFTER = 1000;
const JOIN_AGAIN = 3000;
/** A call waits this long (ms) for a lost connection. */
const RECONNECT_WAIT = 3000;
/** A result goes without the count of given tasks if the broker takes longer (ms). */
const COUNT_WITHIN = 2500;
/** Hosts kill a server that takes two seconds to end. */
const LEAVE_WITHIN = 1200;

export interface McpOptions extends ClientOptions {
  readonly capability?: readonly string[];
  readonly description?: string;
  readonly allowPlain?: boolean;
  readonly toolWait?: number;
}

export class Window {
  readonly bell = new Bell(() => this.#ring());
  readonly desk = new Desk(this.bell);
  readonly inbox = new Inbox(this.bell);
  readonly #given = new Given(this.bell);
  readonly #options: McpOptions;
  readonly #wake: (text: string) => void;
  readonly #log: (text: string) => void;
  #joining: Promise<Agent> | undefined;
  #agent: Agent | undefined;
  #timer: NodeJS.Timeout | undefined;
  #lastFailure = '';
  #hasLeft = false;

  constructor(options: McpOptions, wake: (text: string) => void, log: (text: string) => void) {
    this.#options = options;
    this.#wake = wake;
    this.#log = log;
  }

  /** Joins without a tool call, so that others find an idle window. */
  joinSoon(after = JOIN_AFTER): void {
    if (this.#hasLeft) return;
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      // The failure is logged, and the next try is set.
      this.#join().catch(() => {});
    }, after);
  }

  /** The connected agent. Rejects with words for the model. */
  async agent(): Promise<Agent> {
    try {
      const agent = await this.#join();
      const look = (): Agent | undefined => (agent.connected ? agent : undefined);
      if (await this.bell.until(look, { signal: new AbortController().signal, wait: RECONNECT_WAIT }))
        return agent;
      throw new FlowbusError('CONNECT_FAILED', 'The connection to the broker is lost');
    } catch (error) {
      throw new Error(`This window is not on the bus. Tell your user: ${explanation(error)}`);
    }
  }

  /** The last lines of each result. */
  async waiting(): Promise<string> {
    const agent = this.#agent;
    if (agent?.connected !== true) return '';
    const given = this.#given.look(agentAsking(agent)).then(countOpen, () => '');
    const asked = (await endsWithin(given, COUNT_WITHIN)) ? await given : '';
    const open = this.desk.open.map(({ id }) => id).join(', ');
    const held = open && `Tasks that you must finish: ${open}.`;
    const news = this.#news();
    this.#given.told();
    return [`You are ${JSON.stringify(agent.agentId)}.`, news, held, asked].filter(Boolean).join(' ');
  }

  /** Gives back all that is unfinished, so that a restart finds it at once. */
  async leave(): Promise<void> {
    this.#hasLeft = true;
    clearTimeout(this.#timer);
    const agent = this.#agent;
    const drained = agent?.connected ? agent.drain({ timeout: LEAVE_WITHIN }).catch(() => {}) : undefined;
    this.desk.leave();
    this.inbox.leave();
    await drained;
    await agent?.close();
  }

  #news(): string {
    const stopped = [...this.desk.held.values()].filter(({ task }) => task.signal.aborted).map(whyStopped);
    const waits = `Waiting for you: ${counted(this.desk.waiting, 'task')}, ${counted(this.inbox.waiting, 'message')}.`;
    return [waits, ...stopped, ...this.#given.news.map(stateOf)].join(' ');
  }

  /** The text holds no word of another agent, because a host shows it without a label. */
  #ring(): void {
    const { desk, inbox } = this;
    const calls = [
      desk.waiting > 0 ? ' Call take_task.' : '',
      inbox.waiting > 0 ? ' Call read_messages.' : '',
      this.#given.news.length > 0 ? ' Call wait_for_task with the id.' : '',
    ].join('');
    if (!this.#hasLeft && (calls !== '' || desk.held.size > desk.open.length))
      this.#wake(this.#news() + calls);
  }

  #join(): Promise<Agent> {
    this.#joining ??= this.#connect().catch((error: unknown) => {
      const failure = explanation(error);
      if (failure !== this.#lastFailure) this.#log(failure);
      this.#lastFailure = failure;
      this.#forget();
      throw error;
    });
    return this.#joining;
  }

  #forget(): void {
    this.#joining = this.#agent = undefined;
    this.joinSoon(JOIN_AGAIN);
  }

  async #connect(): Promise<Agent> {
    const { capability: capabilities = [], description, allowPlain } = this.#options;
    const agent = await join(this.#options, folderName(), { mailbox: { breaker: false } });
    try {
      agent.on('error', (error) => error.code === 'HANDLER_FAILED' || this.#log(explanation(error)));
      // An unread message holds its listener, which is no reason for a warning.
      agent.on('warning', ({ code, message }) => code === 'HANDLER_HANGS' || this.#log(message));
      agent.on('reconnect', () => this.bell.changed());
      // The work starts before the listener, which would otherwise get the tasks too.
      const serving = this.desk.serve(agent, undefined, { description, allowPlain });
      agent.on('message', (message) => this.inbox.receive(message));
      await serving;
      for (const capability of new Set(capabilities))
        await this.desk.serve(agent, capability, { description, allowPlain });
      if (this.#hasLeft) throw new FlowbusError('CLOSED');
    } catch (error) {
      await agent.close();
      throw error;
    }
    agent.on('disconnect', ({ reconnecting }) => reconnecting || this.#forget());
    this.#log(`on the bus as ${agent.agentId}`);
    this.#agent = agent;
    // Tasks from before a restart may be open.
    this.#given.look(agentAsking(agent)).catch(() => {});
    return agent;
  }
}
