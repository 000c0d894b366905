/** Keeps a session in a mode in which the program asks for permission. `--allow` and `--ask` decide only there. */
import { setImmediate } from 'node:timers/promises';
import type * as acp from '@agentclientprotocol/sdk';
import { z } from 'zod';
import { describe } from '../../../lib/errors.js';
import type { Program } from './program.js';

/** The protocol gives modes no meaning, so they are known by their ids. The last one is the protocol's example. */
const ASKING = ['default', 'read-only', 'ask'];
const UNASKING = [
  ['acceptEdits', 'bypassPermissions'], // Claude Code
  ['workspace-write', 'agent-full-access'], // Codex
  ['autoEdit', 'yolo'], // Gemini CLI
].flat();
/** These never ask in Codex and in Claude Code. Other programs use the same words for modes that do. */
const AMBIGUOUS = ['agent', 'auto'];
/** A report of the old mode may cross the call that leaves it, so one failed try proves nothing. */
const TRIES = 3;

/** A program reports its modes in `modes`, as a config option, or both ways. Nothing has checked its answers yet. */
const Ids = z.array(z.object({ id: z.string() }));
const State = z.object({ modes: z.object({ currentModeId: z.string(), availableModes: Ids.catch([]) }) });
const Value = z.object({ value: z.string() });
const Option = z.object({
  id: z.string(),
  category: z.literal('mode'),
  currentValue: z.string(),
  options: z.array(z.union([Value, z.object({ options: z.array(Value) })])),
});
const Options = z.object({ configOptions: z.array(Option.optional().catch(undefined)) });

function optionIn(report: unknown): z.infer<typeof Option> | undefined {
  return Options.safeParse(report).data?.configOptions.find((option) => option !== undefined);
}

/** Gemini CLI reports a change of its mode as text. */
export function modeInText(update: acp.SessionUpdate): string | undefined {
  if (update.sessionUpdate !== 'agent_message_chunk' || update.content.type !== 'text') return undefined;
  return /^\[MODE_UPDATE\] (\w+)$/.exec(update.content.text)?.[1];
}

interface Offer {
  readonly current?: string;
  readonly ids: readonly string[];
  /** Set if the mode is a config option. */
  readonly configId?: string | undefined;
  readonly isOnlyOption?: boolean;
}

/** The modes in the answer to a call that opens a session. */
function offerIn(answer: unknown): Offer | undefined {
  const modes = State.safeParse(answer).data?.modes;
  const option = optionIn(answer);
  const configId = option?.id;
  if (modes) return { current: modes.currentModeId, ids: modes.availableModes.map(({ id }) => id), configId };
  const values = option?.options.flatMap((one) => ('value' in one ? one : one.options)) ?? [];
  return (
    option && {
      current: option.currentValue,
      ids: values.map(({ value }) => value),
      configId,
      isOnlyOption: true,
    }
  );
}

/** Remembers which modes the program offers, also across its restarts. */
export class Modes {
  #offer: Offer = { ids: [] };

  /** `answer` has opened the session. For a loaded one, a program need not repeat the modes that it offers. */
  keep(program: Program, sessionId: string, answer: unknown): AskingMode {
    this.#offer = offerIn(answer) ?? { ...this.#offer, current: undefined };
    return new AskingMode(program, sessionId, this.#offer);
  }
}

/** The mode of one session. */
export class AskingMode {
  readonly #program: Program;
  readonly #sessionId: string;
  readonly #offer: Offer;
  #current: string | undefined;
  /** Resolves when the session asks again, or its process has been ended. */
  settled: Promise<void>;

  constructor(program: Program, sessionId: string, offer: Offer) {
    this.#program = program;
    this.#sessionId = sessionId;
    this.#offer = offer;
    this.#current = offer.current;
    this.settled = this.#enforce();
  }

  update(update: acp.SessionUpdate): void {
    const isChange = update.sessionUpdate === 'current_mode_update';
    const mode = isChange ? update.currentModeId : (modeInText(update) ?? optionIn(update)?.currentValue);
    if (mode === undefined) return;
    this.#current = mode;
    this.settled = this.settled.then(() => this.#enforce());
  }

  /** Sets a mode that asks. Ends the program if it stays in one that is known not to ask. */
  async #enforce(): Promise<void> {
    const target = ASKING.find((id) => this.#offer.ids.includes(id));
    let obstacle = 'it offers no mode that is known to ask';
    for (let tries = 0; target !== undefined && tries < TRIES && this.#current !== target; tries++) {
      const before = this.#current;
      this.#current = target;
      obstacle = 'it keeps returning to it';
      await this.#set(target, this.#offer.isOnlyOption === true || tries > 0).catch((error) => {
        this.#current = before;
        obstacle = describe(error);
      });
    }
    if (this.#program.isUp && this.#neverAsks(this.#current ?? ''))
      this.#program.end(
        'unasking',
        `acts without asking in its mode "${this.#current}", and cannot leave it: ${obstacle}`,
      );
  }

  #neverAsks(mode: string): boolean {
    if (!AMBIGUOUS.includes(mode)) return UNASKING.includes(mode);
    const isOfKnownProgram = (id: string): boolean => UNASKING.includes(id) || id === 'read-only';
    return /codex|claude/.test(this.#program.name ?? '') || this.#offer.ids.some(isOfKnownProgram);
  }

  /** A program that reports its mode both ways may take a change only as an option. */
  async #set(value: string, prefersOption: boolean): Promise<void> {
    const sessionId = this.#sessionId;
    const { configId } = this.#offer;
    const { agent } = this.#program;
    const call =
      configId === undefined || !prefersOption
        ? agent.request('session/set_mode', { sessionId, modeId: value })
        : agent.request('session/set_config_option', { sessionId, configId, value });
    const answer = await this.#program.inTime<unknown>('a change of its mode', call);
    this.#current = optionIn(answer)?.currentValue ?? this.#current;
    // The library hands on notifications later than answers.
    await setImmediate();
  }
}
