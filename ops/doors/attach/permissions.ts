/** Decides whether the attached program may call a tool. */
import type { ToolCallUpdate } from '@agentclientprotocol/sdk';
import { z } from 'zod';
import { endsWithin } from '../../../lib/client/clock.js';
import { ASKING_TOOLS, SERVER } from '../asking-tools.js';
import { explanation } from '../explain.js';
import type { AttachOptions, Worker } from './worker.js';

const ANSWER_LIMIT = 5 * 60_000;
const YES = /^\s*(yes\.?|"yes")\s*$/i;

const GeminiMeta = z.object({ mcp: z.object({ server_name: z.literal(SERVER), tool_name: z.string() }) });
const ClaudeMeta = z.object({ toolName: z.string() });
const CodexCall = z.object({ server: z.literal(SERVER), tool: z.string() });
const CodexApproval = z.object({ serverName: z.literal(SERVER) });

/** Codex gives a call of an MCP tool the kind of a command. `--allow execute` must not allow it. */
export function withTrueKind(call: ToolCallUpdate): ToolCallUpdate {
  return call._meta?.is_mcp_tool_call || call._meta?.is_mcp_tool_approval ? { ...call, kind: 'other' } : call;
}

/**
 * The model chooses a call's title and input. So only the fields that the program itself fills in count. For MCP,
 * Codex fills in the input, and puts the model's arguments inside it.
 */
function isAskingTool({ kind, name, rawInput, _meta }: ToolCallUpdate): boolean {
  // Of calls that run side by side, Codex names only the server.
  if (_meta?.is_mcp_tool_approval && CodexApproval.safeParse(rawInput).success) return true;
  const bare = _meta?.is_mcp_tool_call
    ? CodexCall.safeParse(rawInput).data?.tool
    : GeminiMeta.safeParse(_meta?.['gemini-cli']).data?.mcp.tool_name;
  const full = ClaudeMeta.safeParse(_meta?.claudeCode).data?.toolName ?? name;
  return (
    kind !== 'execute' && ASKING_TOOLS.some((tool) => bare === tool || full === `mcp__${SERVER}__${tool}`)
  );
}

export class Permissions {
  readonly #options: Pick<AttachOptions, 'allow' | 'ask'>;
  readonly #worker: Pick<Worker, 'agent' | 'note'>;
  readonly #limit: number;

  constructor(
    options: Pick<AttachOptions, 'allow' | 'ask'>,
    worker: Pick<Worker, 'agent' | 'note'>,
    limit = ANSWER_LIMIT,
  ) {
    this.#options = options;
    this.#worker = worker;
    this.#limit = limit;
  }

  /** `asker` gave the task that needs the call. `ended` resolves when nobody waits for the decision any more. */
  async allows(call: ToolCallUpdate, asker: string, ended: Promise<void>): Promise<boolean> {
    const { allow = [], ask } = this.#options;
    const { kind, title, rawInput: input, locations, content } = call;
    if (isAskingTool(call) || allow.includes(kind ?? 'other')) return true;
    if (ask === undefined) return false;
    const { agent, note } = this.#worker;
    const question = [
      `${agent.agentId} works on a task from ${asker}, and asks for permission to call this tool:`,
      JSON.stringify({ kind, title, input, locations, content }, null, 2),
      'The result "yes" allows this one call. Any other result refuses it.\n',
    ].join('\n');
    // It is no subtask, because then the model could read it, and a later attempt could find an old yes.
    const asked = agent.task(ask, question, { deadline: this.#limit, waitForWorker: true });
    const answer = asked.then(async (task) => YES.test((await task.result()).text()));
    const decision = Promise.race([answer, ended.then(() => false)]);
    try {
      // The deadline alone would not end the wait while the broker is away.
      return (await endsWithin(decision, this.#limit)) && (await decision);
    } catch (error) {
      const reason = explanation(error);
      note('undecided', { ask, reason }, `${ask} has not decided: ${reason}`);
      return false;
    } finally {
      asked.then((task) => task.cancel()).catch(() => {});
    }
  }
}
