/**
 * The echo worker as shard 0, with a mesh engine that knows no other node. QUIET_MESH selects a fault. QUIET_MESH_LOG
 * names a file in which the mesh engine records its events.
 */
import { appendFileSync } from 'node:fs';
import { EngineChannel, send } from '../../shards/primary/processes/engine-channel.js';

const fault = process.env.QUIET_MESH ?? '';

function note(text: string): void {
  if (process.env.QUIET_MESH_LOG) appendFileSync(process.env.QUIET_MESH_LOG, `${text}\n`);
}

new EngineChannel({
  onPeerUp: (slot, incarnation) => note(`up ${slot}.${incarnation}`),
  onPeerDown: (slot, incarnation) => note(`down ${slot}.${incarnation}`),
  onSecrets: () => {},
  onLeave() {
    note('leave');
    if (fault !== 'never-leaves') send({ type: 'left' }, () => process.exit(0));
  },
});

await import('./echo-worker.js');
send({ type: 'listening', addresses: ['127.0.0.1:1'] });
if (fault !== 'never-joins') send({ type: 'joined' });
