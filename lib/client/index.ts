/** The entry point in Node. It uses the `ws` package, and Avro for control frames. */
import { avroControl } from '../wire/avro.js';
import type { Agent } from './agent.js';
import { connectOver } from './connect.js';
import { nodeCiphers } from './encryption/ciphers-node.js';
import type { ConnectOptions } from './options.js';
import { nodeEd25519 } from './signing/ed25519-node.js';
import { connectAsWorker } from './supervised.js';
import { trustIn } from './transport/trust.js';
import { openWs } from './transport/ws.js';

export * from './types.js';

/**
 * Connects an agent to a broker. `url` is one `ws:` or `wss:` URL, or up to 64 in a list or separated by commas.
 * They are tried in order. When the connection is lost, the agent reconnects by itself, at the next URL in turn.
 *
 * Under `flowbus supervise`, the first agent without an `agentId` gets the worker's name and token.
 *
 * Rejects with BAD_OPTION, CONNECT_FAILED, or the broker's refusal, such as UNAUTHORIZED.
 * CONNECT_FAILED says what happened at each URL.
 *
 * @example
 * const agent = await connect('ws://127.0.0.1:8081', { agentId: 'planner' });
 */
export async function connect(url: string | readonly string[], options: ConnectOptions = {}): Promise<Agent> {
  return connectAsWorker(connectInNode, url, options);
}

function connectInNode(url: string | readonly string[], options: ConnectOptions): Promise<Agent> {
  const trust = trustIn(options?.ca);
  return connectOver(
    (to, reader) => openWs(to, reader, trust),
    avroControl,
    url,
    options,
    nodeEd25519,
    nodeCiphers,
  );
}
