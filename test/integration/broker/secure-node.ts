/** Clients of a node with TLS. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { type RequestOptions, request } from 'node:https';
import { text } from 'node:stream/consumers';
import { type ConnectionOptions, connect, type TLSSocket } from 'node:tls';
import type { Agent, ConnectOptions } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { until } from '../../support/until.js';
import { type HttpAnswer, join } from './node.js';
import type { TcpProxy } from './proxy.js';

export async function handshake(node: RunningNode, options: ConnectionOptions): Promise<TLSSocket> {
  const socket = connect({ ...node.address, ...options });
  await once(socket, 'secureConnect');
  return socket.on('error', () => {});
}

/** A request on a connection of its own. */
export async function respond(
  node: Pick<RunningNode, 'address'>,
  options: RequestOptions,
  body = '',
): Promise<IncomingMessage> {
  const [response] = await once(request({ ...node.address, agent: false, ...options }).end(body), 'response');
  return response;
}

export async function ask(
  node: Pick<RunningNode, 'address'>,
  options: RequestOptions,
  body = '',
): Promise<HttpAnswer> {
  const response = await respond(node, options, body);
  return { status: response.statusCode ?? 0, body: await text(response) };
}

/** Waits until the node has `total` connections, and returns those of each shard. */
export async function connectionsOf(node: RunningNode, total: number): Promise<number[]> {
  let counts: number[] = [];
  await until(
    () => `${total} connections, not ${counts}`,
    () => {
      counts = node.processes().map(({ connections }) => connections);
      return counts.reduce((sum, count) => sum + count) === total;
    },
  );
  return counts;
}

export function joinBehind(proxy: TcpProxy, options: ConnectOptions): Promise<Agent> {
  return join(proxy.url.replace('ws:', 'wss:'), { reconnect: { minDelay: 5, maxDelay: 20 }, ...options });
}

/**
 * Breaks the connection of the node's only agent, and returns the shard of its session. Idle shards take turns, so
 * another one shakes hands with the new connection, and passes it on.
 */
export async function resumeElsewhere(node: RunningNode, proxy: TcpProxy, agent: Agent): Promise<number> {
  const [{ shard: home }] = await agent.agents({ id: agent.agentId });
  const resumed = new Promise((resolve) => agent.on('reconnect', (event) => resolve(event.resumed)));
  proxy.cut();
  await connectionsOf(node, 0);
  proxy.release();
  assert.equal(await resumed, true);
  await until('the socket at its session', async () => (await connectionsOf(node, 1))[home] === 1);
  return home;
}
