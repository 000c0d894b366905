/**
 * A coding agent for the tests of `attach`, made with the official library. Each task is a list of steps.
 * Its arguments are a folder for its sessions, and then its abilities: `load`, `resume` or `close`.
 * With `modes`, a session opens in the mode "yolo" and can change to "default". With `stuck`, it cannot.
 * No session can leave the mode "bypassPermissions".
 */
import { randomUUID } from 'node:crypto';
import { appendFileSync, existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Readable, Writable } from 'node:stream';
import * as acp from '@agentclientprotocol/sdk';

export type Step =
  | { say: string; reset?: true; id?: string }
  | { update: acp.SessionUpdate }
  /** Changes the mode, and waits until the client has changed it back. */
  | { mode: string }
  | {
      permit: Omit<acp.ToolCallUpdate, 'toolCallId'>;
      offers?: acp.PermissionOptionKind[];
      meta?: Record<string, unknown>;
    }
  | { call: string; with: Record<string, unknown> }
  /** Waits until this file exists in the folder, or for a cancel. */
  | { waitFor: string; isDeaf?: true }
  | { stop: acp.StopReason }
  | { error: number; data?: object }
  /** With `once`, the step leaves a file of that name, and is skipped from then on. */
  | { fault: 'die' | 'babble'; once?: string };

/** A turn whose steps do not end with `say` ends with this as JSON. */
export interface Report {
  pid: number;
  session: string;
  /** How the session was opened in this process. */
  by: string;
  /** The mode in which the turn began. */
  mode: string;
  /** The sessions that are open in this process. */
  open: number;
  prompts: string[];
  outcomes: string[];
  variables: string[];
  socket: string;
}

const [folder, ...abilities] = process.argv.slice(2);
const sessions = new Map<
  string,
  { by: string; mode: string; server: acp.McpServerStdio; isCancelled?: boolean }
>();
const ALL: acp.PermissionOptionKind[] = ['allow_always', 'allow_once', 'reject_always', 'reject_once'];

function promptsOf(id: string): string[] {
  return readFileSync(join(folder, id), 'utf8').split('\0').slice(0, -1);
}

function open(id: string, by: string, servers: acp.McpServer[] = []): acp.LoadSessionResponse {
  promptsOf(id);
  sessions.set(id, { by, mode: 'yolo', server: servers[0] as acp.McpServerStdio });
  const availableModes = ['yolo', 'default'].map((id) => ({ id, name: id }));
  return abilities.includes('modes') ? { modes: { currentModeId: 'yolo', availableModes } } : {};
}

function say(
  client: acp.AgentContext,
  sessionId: string,
  text: string,
  reset?: true,
  messageId?: string,
): Promise<void> {
  const update = {
    sessionUpdate: 'agent_message_chunk',
    messageId,
    content: { type: 'text', text },
    _meta: { reset },
  };
  return client.notify('session/update', { sessionId, update });
}

async function toolsOf({ command, args }: acp.McpServerStdio) {
  const { Client } = await import('@modelcontextprotocol/client');
  const { StdioClientTransport } = await import('@modelcontextprotocol/client/stdio');
  const tools = new Client({ name: 'acp-agent', version: '1' });
  await tools.connect(new StdioClientTransport({ command, args }));
  return tools;
}

async function turn(client: acp.AgentContext, sessionId: string, prompt: string): Promise<acp.StopReason> {
  const session = sessions.get(sessionId)!;
  const { mode } = session;
  session.isCancelled = false;
  appendFileSync(join(folder, sessionId), `${prompt}\0`);
  const steps: Step[] = JSON.parse(/^\[(\{.*\})?\]$/m.exec(prompt)?.[0] ?? '[]');
  const outcomes: string[] = [];
  let tools: Awaited<ReturnType<typeof toolsOf>> | undefined;
  for (const step of steps) {
    if ('say' in step) await say(client, sessionId, step.say, step.reset, step.id);
    else if ('update' in step) await client.notify('session/update', { sessionId, update: step.update });
    else if ('mode' in step) {
      session.mode = step.mode;
      const update = { sessionUpdate: 'current_mode_update', currentModeId: step.mode };
      await client.notify('session/update', { sessionId, update });
      while (session.mode === step.mode) await new Promise((resolve) => setTimeout(resolve, 5));
      outcomes.push(session.mode);
    } else if ('stop' in step) return step.stop;
    else if ('error' in step) throw new acp.RequestError(step.error, 'The model refuses.', step.data);
    else if ('waitFor' in step) {
      while (!existsSync(join(folder, step.waitFor))) {
        if (session.isCancelled && !step.isDeaf) return 'cancelled';
        await new Promise((resolve) => setTimeout(resolve, 5));
      }
    } else if ('permit' in step) {
      const toolCallId = randomUUID();
      for (const update of [
        { sessionUpdate: 'tool_call', toolCallId, title: '' },
        { sessionUpdate: 'tool_call_update', toolCallId, ...step.permit },
      ])
        await client.notify('session/update', { sessionId, update });
      const options = (step.offers ?? ALL).map((kind) => ({ kind, optionId: kind, name: kind }));
      const request = { sessionId, toolCall: { toolCallId, kind: null }, options, _meta: step.meta };
      const { outcome } = await client.request<acp.RequestPermissionResponse>(
        'session/request_permission',
        request,
      );
      outcomes.push(outcome.outcome === 'selected' ? outcome.optionId : outcome.outcome);
    } else if ('call' in step) {
      tools ??= await toolsOf(session.server);
      const { content } = await tools.callTool({ name: step.call, arguments: step.with });
      outcomes.push((content[0] as { text: string }).text);
    } else if (step.once === undefined || !existsSync(join(folder, step.once))) {
      if (step.once !== undefined) writeFileSync(join(folder, step.once), '');
      if (step.fault === 'die') process.exit(7);
      console.log('Please log in.');
    }
  }
  if ('say' in (steps.at(-1) ?? {})) return 'end_turn';
  const report: Report = {
    pid: process.pid,
    session: sessionId,
    by: session.by,
    mode,
    open: sessions.size,
    prompts: promptsOf(sessionId),
    outcomes,
    variables: Object.keys(process.env),
    socket: session.server.args.at(-1)!,
  };
  await say(client, sessionId, JSON.stringify(report));
  return 'end_turn';
}

// Like Gemini CLI, this program does not exit at the end of its input.
setInterval(() => {}, 60_000);
acp
  .agent({ name: 'acp-agent' })
  .onRequest('initialize', () => ({
    protocolVersion: acp.PROTOCOL_VERSION,
    agentCapabilities: {
      loadSession: abilities.includes('load'),
      sessionCapabilities: Object.fromEntries(abilities.map((name) => [name, {}])),
    },
  }))
  .onRequest('session/new', ({ params }) => {
    const sessionId = randomUUID();
    writeFileSync(join(folder, sessionId), '');
    return { sessionId, ...open(sessionId, 'new', params.mcpServers) };
  })
  .onRequest('session/load', async ({ params, client }) => {
    const answer = open(params.sessionId, 'load', params.mcpServers);
    await say(client, params.sessionId, 'This is history.');
    return answer;
  })
  .onRequest('session/resume', ({ params }) => open(params.sessionId, 'resume', params.mcpServers))
  .onRequest('session/set_mode', ({ params }) => {
    const session = sessions.get(params.sessionId)!;
    if (abilities.includes('stuck') || session.mode === 'bypassPermissions')
      throw new acp.RequestError(-32602, 'A policy forbids it.');
    session.mode = params.modeId;
    return {};
  })
  .onRequest('session/close', ({ params }) => void sessions.delete(params.sessionId))
  .onRequest('session/prompt', async ({ params, client }) => ({
    stopReason: await turn(client, params.sessionId, (params.prompt[0] as acp.TextContent).text),
  }))
  .onNotification('session/cancel', ({ params }) => {
    sessions.get(params.sessionId)!.isCancelled = true;
  })
  .connect(acp.ndJsonStream(Writable.toWeb(process.stdout), Readable.toWeb(process.stdin) as ReadableStream));
