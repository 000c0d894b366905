/**
 * Finds the name of an agent that has a token. Only the broker knows how names follow from tokens. It refuses
 * a wrong name and offers the right one, and the agent then connects again.
 */
import { FlowbusError } from '../errors.js';
import { completionIn, namesIn } from '../security/name-offer.js';
import { isFromProvider, subjectIn } from '../security/token-text.js';
import { agentIdProblem } from '../topics/topic.js';
import { type ConnectOptions, randomAgentId } from './options.js';

/** The name of a token from `flowbus token`. A provider's `sub` is no such name, because replicas may share it. */
export function ownNameIn(token: string): string | undefined {
  const subject = isFromProvider(token) ? undefined : subjectIn(token);
  return subject !== undefined && agentIdProblem(subject) === null ? subject : undefined;
}

/** Calls `connect` with an agentId, and once more if the broker offers a name that fits `options`. */
export async function connectNamed<A extends { close(): Promise<void> }>(
  options: ConnectOptions,
  connect: (options: ConnectOptions) => Promise<A>,
): Promise<A> {
  const source = options?.token;
  if (source === undefined || source === null) return connect(options);
  let token = typeof source === 'string' ? source : '';
  let isUnspent = false;
  const fetchToken = async (): Promise<string> => {
    // The second attempt needs no new token, and another one might give another name.
    if (!isUnspent) token = await (source as () => string | Promise<string>)();
    isUnspent = false;
    return token;
  };
  const random = randomAgentId();
  const connectAs = async (agentId: string): Promise<A> => {
    const owner = ownerFor(options.owner, agentId, token);
    const named = { ...options, agentId, owner, token: typeof source === 'function' ? fetchToken : source };
    const isRandom = options.agentId === undefined && agentId.startsWith(random);
    if (!options.mailbox || !isRandom) return connect(named);
    // No later run could find the mailbox of a random name. The broker may still refuse it, and offer another.
    await (await connect({ ...named, mailbox: false })).close();
    throw new FlowbusError('BAD_OPTION', 'mailbox needs an agentId, so that the agent can find it again.');
  };
  // The instances of an owner have one token, so its usual name would let each replace the others.
  const isInstance = options.owner !== undefined;
  const { agentId = isInstance ? random : (ownNameIn(token) ?? random) } = options;
  try {
    return await connectAs(agentId);
  } catch (error) {
    const name =
      options.agentId === undefined && !isInstance ? namesIn(error)[0] : completionIn(error, agentId);
    if (name === undefined) throw isInstance && namesIn(error).length === 1 ? needsManyAgents(error) : error;
    isUnspent = true;
    return connectAs(name);
  }
}

/** If the broker has added the subject's digest to the agentId, the owner needs the same digest. */
function ownerFor(owner: string | undefined, agentId: string, token: string): string | undefined {
  if (typeof owner !== 'string' || owner === (subjectIn(token) ?? owner)) return owner;
  const suffix = /~[\da-f]{16}$/.exec(agentId)?.[0] ?? '';
  return owner.endsWith(suffix) ? owner : owner + suffix;
}

function needsManyAgents(cause: unknown): FlowbusError {
  const message = `Each instance of an owner needs a name of its own, but the token allows only ${namesIn(cause)[0]}. Start the broker with --many-agents, or with the setting manyAgents.`;
  return new FlowbusError('UNAUTHORIZED', message, { cause });
}
