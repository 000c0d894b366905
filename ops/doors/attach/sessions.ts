/** The open sessions of one process of the attached program. */
import { type NewSessionResponse, RequestError } from '@agentclientprotocol/sdk';
import { describe } from '../../../lib/errors.js';
import type { AskingMode, Modes } from './mode.js';
import type { Program } from './program.js';
import type { ToolSocket, ToolSockets } from './tool-sockets.js';
import type { Worker } from './worker.js';

export interface Session {
  readonly id: string;
  readonly tools: ToolSocket;
  /** Absent if the user allows everything. */
  readonly mode: AskingMode | undefined;
}

/** Not every program can close a session. So a process that holds this many gets no further turn. */
export const MAX_SESSIONS = 20;

export class Sessions {
  readonly program: Program;
  readonly #sockets: ToolSockets;
  readonly #worker: Worker;
  readonly #open = new Map<string, Session>();
  readonly #modes: Modes | undefined;
  #held = 0;
  #users = 0;
  #isRetired = false;

  constructor(program: Program, sockets: ToolSockets, worker: Worker, modes: Modes | undefined) {
    this.program = program;
    this.#sockets = sockets;
    this.#worker = worker;
    this.#modes = modes;
    program.onUpdate = ({ sessionId, update }) => this.#open.get(sessionId)?.mode?.update(update);
    void program.gone.then(() => {
      for (const { tools } of this.#open.values()) tools.close();
    });
  }

  /** Whether the process can take a turn in the session `id`, or else in a new one. */
  takes(id: string | undefined): boolean {
    return this.program.isUp && (this.#held < MAX_SESSIONS || this.#open.has(id ?? ''));
  }

  /** Ends the process as soon as no turn runs. */
  retire(): void {
    this.#isRetired = true;
    if (this.#users === 0 && this.program.isUp) this.program.end('dismissed', 'has held enough sessions');
  }

  /** Runs `turn` in the session `id`, or else in a new one. Unless `isKept`, the session ends with the turn. */
  async use<T>(id: string | undefined, isKept: boolean, turn: (session: Session) => Promise<T>): Promise<T> {
    this.#users++;
    let session = this.#open.get(id ?? '');
    try {
      session ??= await this.#add(id);
      await session.mode?.settled;
      if (!this.program.isUp) throw new Error('The program has ended.');
      return await turn(session);
    } finally {
      if (session !== undefined && !isKept) void this.#close(session);
      this.#users--;
      // The caller must first see how the turn went, or it would take this end for the reason.
      if (this.#isRetired) setImmediate(() => this.retire());
    }
  }

  /** A failure is not the fault of the task, so it ends the process. */
  async #add(earlier: string | undefined): Promise<Session> {
    this.#held++;
    let tools: ToolSocket | undefined;
    try {
      tools = await this.#sockets.open();
      return await this.program.inTime('a call for a session', this.#loadOrCreate(earlier, tools));
    } catch (error) {
      tools?.close();
      // The message may be only "Internal error".
      const data =
        error instanceof RequestError && error.data ? ` ${JSON.stringify(error.data).slice(0, 500)}` : '';
      if (this.program.isUp) this.program.end('faulty', `cannot open a session: ${describe(error)}${data}`);
      throw error;
    }
  }

  async #loadOrCreate(sessionId: string | undefined, tools: ToolSocket): Promise<Session> {
    const { agent, abilities } = this.program;
    const { sessionCapabilities, loadSession } = await abilities;
    const place = { cwd: process.cwd(), mcpServers: [tools.relay] };
    if (sessionId !== undefined) {
      try {
        if (!sessionCapabilities?.resume && !loadSession) throw new Error('the program cannot load sessions');
        const method = sessionCapabilities?.resume ? 'session/resume' : 'session/load';
        return this.#opened(sessionId, tools, await agent.request(method, { sessionId, ...place }));
      } catch (error) {
        if (!this.program.isUp) throw error;
        const reason = describe(error);
        this.#worker.note('session-lost', { sessionId, reason }, `a conversation begins anew: ${reason}`);
      }
    }
    const answer = await agent.request<NewSessionResponse>('session/new', place);
    return this.#opened(answer.sessionId, tools, answer);
  }

  #opened(id: string, tools: ToolSocket, answer: unknown): Session {
    const session = { id, tools, mode: this.#modes?.keep(this.program, id, answer) };
    this.#open.set(id, session);
    return session;
  }

  async #close({ id, tools, mode }: Session): Promise<void> {
    this.#open.delete(id);
    tools.close();
    // A change of mode that fails for a closed session would look like a program that is stuck.
    await mode?.settled;
    if (!(await this.program.abilities).sessionCapabilities?.close) return;
    await this.program.agent.request('session/close', { sessionId: id }).then(
      () => this.#held--,
      () => {},
    );
  }
}
