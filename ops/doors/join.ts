/** Connects a door as an agent without ending another connection. */
import { basename } from 'node:path';
import type { Agent, ConnectOptions } from '../../lib/client/index.js';
import { ownNameIn } from '../../lib/client/naming.js';
import { FlowbusError } from '../../lib/errors.js';
import { namesIn } from '../../lib/security/name-offer.js';
import { agentIdProblem, MAX_AGENT_ID_BYTES } from '../../lib/topics/topic.js';
import { type ClientCommand, connectAgent, withAgent } from '../cli/client.js';
import { CommandError, Exit } from '../cli/exit.js';
import type { ClientOptions } from '../cli/options.js';
import type { Output } from '../cli/output.js';
import { explained } from './explain.js';

/** The most doors that share a name. Each tries all numbers before its own. */
const MAX_NAMES = 100;

/**
 * `attach` sets this variable for its program, which may start a `flowbus mcp` from the user's settings. No model
 * stands behind that server, so it must not take the name and the tasks of the user's window.
 */
export const ATTACHED = 'ATTACHED_TO_FLOWBUS';

/** The name of a folder, made into a valid agentId. */
export function folderName(folder: string = process.cwd()): string {
  const words = basename(folder).match(/[\p{L}\p{M}\p{N}][\p{L}\p{M}\p{N}_-]*/gu) ?? ['agent'];
  const name = fitted(words.join('-'), '');
  return agentIdProblem(name) === null ? name : `${name}-agent`;
}

/** Cuts `name` so that it fits into an agentId together with `suffix`. */
function fitted(name: string, suffix: string): string {
  const { read } = new TextEncoder().encodeInto(name, new Uint8Array(MAX_AGENT_ID_BYTES - suffix.length));
  return name.slice(0, read) + suffix;
}

/**
 * Connects as --agent-id, or else as the token's agent. If the token leaves the name open, it takes `name`. It adds
 * -2, -3 and so on while a name is in use. Rejects with an error that has been `explained`.
 */
export async function join(
  options: ClientOptions,
  name: string,
  settings: ConnectOptions = {},
): Promise<Agent> {
  const { token = '' } = options;
  const first = options.agentId ?? ownNameIn(token) ?? name;
  for (let n = 1; ; n++) {
    const agentId = n === 1 ? first : fitted(first, `-${n}`);
    try {
      return await connectAgent(options, { ...settings, agentId, replace: false });
    } catch (error) {
      const offered = namesIn(error).at(0);
      if (offered !== undefined && n > 1) throw tokenInUse(offered, token);
      if (offered !== undefined && options.agentId === undefined)
        return join({ ...options, agentId: offered }, name, settings);
      if (!(error instanceof FlowbusError) || error.code !== 'AGENT_ID_TAKEN' || n === MAX_NAMES)
        throw explained(error);
    }
  }
}

function tokenInUse(agentId: string, token: string): CommandError {
  const other = fitted(agentId, '-2');
  // An agentId may hold characters that a shell would act on.
  const word = /^[\p{L}\p{N}][\p{L}\p{N}_-]*$/u.test(other) ? other : '<name>';
  return new CommandError(
    Exit.failed,
    'AGENT_ID_TAKEN',
    `The token belongs to ${agentId}, which is connected already`,
    ownNameIn(token) === undefined
      ? 'End that agent, or start the broker with --many-agents.'
      : `Make another with "flowbus token ${word} <its rights> --auth-secret-file <the broker's secret>", and put it into FLOWBUS_TOKEN.`,
  );
}

/** Like `withAgent`, but connects with `join`. */
export function withDoor(
  options: ClientOptions,
  name: string,
  output: Output,
  command: ClientCommand,
): Promise<Exit> {
  const connect = (settings: ConnectOptions): Promise<Agent> => join(options, name, settings);
  return withAgent(options, output, { ...command, connect }).catch((error: unknown) => {
    throw explained(error);
  });
}
