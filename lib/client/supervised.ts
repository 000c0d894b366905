/** A worker of `flowbus supervise` takes its name, token and trust from the variables that its supervisor sets. */
import { readFileSync } from 'node:fs';
import type { Agent } from './agent.js';
import type { ConnectOptions } from './options.js';

type Connect = (url: string | readonly string[], options: ConnectOptions) => Promise<Agent>;

/** The variables, from the first `connect()` on. Users set them for the command line too, so others ignore them. */
let given: NodeJS.ProcessEnv | undefined;
/** A second agent of this process would replace the first if it had the same name. */
let isNameTaken = false;

export async function connectAsWorker(
  connect: Connect,
  url: string | readonly string[],
  options: ConnectOptions,
): Promise<Agent> {
  if (process.env.FLOWBUS_SUPERVISED) given = { ...process.env };
  if (given === undefined || typeof options !== 'object' || options === null) return connect(url, options);
  // The programs that a worker starts must not take its name either.
  delete process.env.FLOWBUS_SUPERVISED;
  const { FLOWBUS_AGENT_ID, FLOWBUS_TOKEN, FLOWBUS_CA_FILE, FLOWBUS_LEARN_ADDRESSES } = given;
  const agentId = options.agentId ?? (isNameTaken ? undefined : FLOWBUS_AGENT_ID);
  const isWorker = agentId === FLOWBUS_AGENT_ID;
  const hosts = FLOWBUS_LEARN_ADDRESSES ? FLOWBUS_LEARN_ADDRESSES.split(',') : undefined;
  const filled: ConnectOptions = {
    ...options,
    agentId,
    token: options.token ?? (isWorker ? FLOWBUS_TOKEN : undefined),
    ca: options.ca ?? (FLOWBUS_CA_FILE ? readFileSync(FLOWBUS_CA_FILE) : undefined),
    learnAddresses: options.learnAddresses ?? (FLOWBUS_LEARN_ADDRESSES !== 'off' && (hosts ?? true)),
  };
  isNameTaken ||= isWorker;
  try {
    return await connect(url, filled);
  } catch (error) {
    if (isWorker) isNameTaken = false;
    throw error;
  }
}
