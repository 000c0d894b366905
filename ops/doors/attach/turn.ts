/** One task as one turn of a session: its prompt, its text, its requests for permission and its result. */
import { setImmediate } from 'node:timers/promises';
import type * as acp from '@agentclientprotocol/sdk';
import { z } from 'zod';
import { endsWithin } from '../../../lib/client/clock.js';
import type { RunningTask } from '../../../lib/client/index.js';
import type { Asking } from '../asking.js';
import { label } from '../label.js';
import { modeInText } from './mode.js';
import { ModelFailure } from './model-failures.js';
import { type Permissions, withTrueKind } from './permissions.js';
import type { Listener, Program } from './program.js';
import type { Session } from './sessions.js';
import type { Worker } from './worker.js';

export interface Work {
  readonly task: RunningTask;
  /** The payload as the model gets it. */
  readonly text: string;
  /** The subtasks of this attempt. */
  readonly asking: Asking;
}

export interface TurnResult {
  /** The agent's last message. */
  readonly text: string;
  readonly worker: string;
  readonly refused: readonly { readonly kind: string; readonly title: string }[];
}

/** A program that has not ended a cancelled turn after this time is ended (ms). */
const CANCEL_LIMIT = 3000;
/** A turn remembers this many tool calls and refusals, and this many characters of a refusal's title. */
const MAX_CALLS = 100;
const MAX_TITLE = 200;
/** Codex stops at a refusal. It is told to go on this often in one task. */
const MAX_CONTINUATIONS = 5;

const AGAIN = `
[An earlier attempt at this task was interrupted, so you may have seen it, and part of it may be done. To find a task that you gave then, repeat its give_task.]`;
const CONTINUE =
  '[Permission for your last tool call was refused. Finish the task without it, and say what you could not do.]';

const CodexStatus = z.object({ threadStatus: z.object({ type: z.string() }) });

export class Turn implements Listener {
  readonly #work: Work;
  readonly #permissions: Permissions;
  readonly #worker: Worker;
  /** A request for permission may name its call only by the id. */
  readonly #calls = new Map<string, acp.ToolCallUpdate>();
  readonly #refused: TurnResult['refused'][number][] = [];
  #text = '';
  #messageId: string | undefined;
  #lastChunk = '';
  /** When Codex's model has failed, the turn ends as usual. Its last chunk is the error. */
  #hasFailed = false;
  /** A tool call has followed the text, so further text replaces it. */
  #isOutdated = false;
  /** Resolves at the end of the turn, and at a cancel. */
  readonly #ended = Promise.withResolvers<void>();

  constructor(work: Work, permissions: Permissions, worker: Worker) {
    this.#work = work;
    this.#permissions = permissions;
    this.#worker = worker;
  }

  async run(program: Program, { id: sessionId, tools }: Session, isAgain: boolean): Promise<TurnResult> {
    const { task, asking } = this.#work;
    // The library hands on notifications later than answers. Those of a loaded history must not pass for this turn's.
    await setImmediate();
    task.signal.throwIfAborted();
    program.listeners.set(sessionId, this);
    // The task that took the slot meanwhile may be waiting for this very session.
    task.waitsForSlot = false;
    tools.asking = asking;
    const text = label(task.from, 'task', this.#work.text) + (isAgain ? AGAIN : '');
    const prompt = (text: string): Promise<acp.PromptResponse> =>
      program.agent.request('session/prompt', { sessionId, prompt: [{ type: 'text', text }] });
    let answer = prompt(text);
    const cancel = async (): Promise<void> => {
      program.agent.notify('session/cancel', { sessionId }).catch(() => {});
      this.#ended.resolve();
      if (!(await endsWithin(Promise.allSettled([answer]), CANCEL_LIMIT)))
        program.end('dismissed', 'has ignored a cancel');
    };
    task.signal.addEventListener('abort', cancel);
    try {
      for (let continuations = 0; ; continuations++) {
        const refusals = this.#refused.length;
        const { stopReason } = await answer.finally(setImmediate);
        const isAtRefusal = stopReason === 'cancelled' && this.#refused.length > refusals;
        if (!isAtRefusal || task.signal.aborted || continuations === MAX_CONTINUATIONS)
          return this.#result(stopReason, program);
        this.#isOutdated = true;
        answer = prompt(CONTINUE);
      }
    } finally {
      task.signal.removeEventListener('abort', cancel);
      program.listeners.delete(sessionId);
      tools.asking = undefined;
      this.#ended.resolve();
    }
  }

  update(update: acp.SessionUpdate): Promise<void> | undefined {
    if (update.sessionUpdate === 'agent_message_chunk' && update.content.type === 'text')
      return modeInText(update) === undefined ? this.#add(update.content.text, update) : undefined;
    if (update.sessionUpdate === 'session_info_update') {
      const status = CodexStatus.safeParse(update._meta?.codex).data?.threadStatus.type;
      if (status === 'systemError' || status === 'active') this.#hasFailed = status === 'systemError';
    }
    if (update.sessionUpdate === 'tool_call') {
      this.#isOutdated = true;
      this.#calls.delete(update.toolCallId);
    }
    if (update.sessionUpdate === 'tool_call' || update.sessionUpdate === 'tool_call_update') {
      if (update.status === 'completed' || update.status === 'failed') this.#calls.delete(update.toolCallId);
      else this.#calls.set(update.toolCallId, this.#whole(update));
      if (this.#calls.size > MAX_CALLS) this.#calls.delete(this.#calls.keys().next().value!);
    }
    return undefined;
  }

  async permit({
    toolCall,
    options,
    _meta,
  }: acp.RequestPermissionRequest): Promise<acp.RequestPermissionResponse> {
    const { id, from, signal } = this.#work.task;
    const whole = this.#whole(toolCall);
    const call = withTrueKind({ ...whole, _meta: { ..._meta, ...whole._meta } });
    const [allow, reject] = ['allow_once', 'reject_once'].map((kind) =>
      options.find((one) => one.kind === kind),
    );
    const isAllowed =
      allow !== undefined &&
      !signal.aborted &&
      (await this.#permissions.allows(call, from, this.#ended.promise));
    if (signal.aborted) return { outcome: { outcome: 'cancelled' } };
    if (isAllowed) return { outcome: { outcome: 'selected', optionId: allow.optionId } };
    const refusal = { kind: call.kind ?? 'other', title: (call.title ?? '').slice(0, MAX_TITLE) };
    if (this.#refused.length < MAX_CALLS) this.#refused.push(refusal);
    this.#worker.note(
      'refused',
      { id, from, ...refusal },
      `task ${id} from ${from}: refused ${refusal.kind}: ${refusal.title}`,
    );
    return {
      outcome: reject ? { outcome: 'selected', optionId: reject.optionId } : { outcome: 'cancelled' },
    };
  }

  #result(stopReason: acp.StopReason, { name }: Program): TurnResult {
    if (this.#hasFailed)
      throw new ModelFailure(`The model has failed: ${this.#lastChunk.trim() || 'no reason is given'}`);
    if (stopReason !== 'end_turn') {
      const last = this.#refused.at(-1);
      const refusal = last ? ` It was refused ${last.kind}: ${last.title}.` : '';
      throw new Error(`The agent has stopped early, with the reason ${stopReason}.${refusal}`);
    }
    // Gemini CLI ends a turn as usual when its model's answer is empty, blocked or malformed.
    if (name === 'gemini-cli' && this.#text === '' && !this.#isOutdated && this.#refused.length === 0)
      throw new ModelFailure('The model has given no answer.');
    return { text: this.#text, worker: this.#worker.agent.agentId, refused: this.#refused };
  }

  #add(text: string, { messageId, _meta }: acp.ContentChunk): Promise<void> | undefined {
    if (text === '') return undefined;
    this.#lastChunk = text;
    // Codex's own warnings are paragraphs without an id. They must not replace or spoil its model's answer.
    if (!messageId && this.#messageId && text.endsWith('\n\n')) return this.#work.task.write(`\n\n${text}`);
    // Gemini CLI says `reset` when its model begins an answer anew.
    const isAnew = _meta?.reset === true || (!!messageId && messageId !== this.#messageId);
    this.#messageId = messageId ?? this.#messageId;
    const isReplaced = (isAnew || this.#isOutdated) && this.#text !== '';
    this.#isOutdated = false;
    if (isReplaced) this.#text = '';
    // Longer text fails the task as a result that is too large.
    if (this.#text.length <= this.#worker.agent.maxMessage) this.#text += text;
    return this.#work.task.write(isReplaced ? `\n\n${text}` : text);
  }

  /** A field that is absent or null keeps its earlier value. */
  #whole(change: acp.ToolCallUpdate): acp.ToolCallUpdate {
    const given = Object.entries(change).filter(([, value]) => value !== null && value !== undefined);
    return {
      ...this.#calls.get(change.toolCallId),
      ...Object.fromEntries(given),
      toolCallId: change.toolCallId,
    };
  }
}
