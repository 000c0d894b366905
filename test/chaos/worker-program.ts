/**
 * A worker that takes one job and never finishes it. The arguments are the broker's URL, its name, its
 * group, the lease and the heartbeat interval. It reports when it has joined and when it has begun. With
 * TLS it first resumes its session once, which leads it through another shard.
 */
import { subscribe } from 'node:diagnostics_channel';
import type { ClientRequest } from 'node:http';
import { connect } from '../../lib/client/index.js';

const [url, agentId, group, lease, heartbeat] = process.argv.slice(2);
const upgrades: ClientRequest[] = [];
subscribe('http.client.request.start', (event) =>
  upgrades.push((event as { request: ClientRequest }).request),
);
const agent = await connect(url, { agentId, heartbeatInterval: Number(heartbeat) });
if (url.startsWith('wss:')) {
  upgrades[0].socket!.destroy();
  await new Promise((resolve) => agent.on('reconnect', resolve));
}
const endless = new Promise<void>(() => {});
const begin = (): Promise<void> => {
  process.send?.('begun');
  return endless;
};
await agent.subscribe(`${group}.*`, begin, { group, prefetch: 1, lease: Number(lease) });
process.send?.('joined');
process.once('disconnect', () => process.exit());
