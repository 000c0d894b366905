/** The entry point of the mesh. `ops/` starts it in the mesh engine, next to a gateway to the shards. */
import { randomInt } from 'node:crypto';
import { FlowbusError } from '../lib/errors.js';
import type { MeshGateway } from '../lib/mesh.js';
import { addressOf, parseAddress } from './network/address.js';
import { createHost } from './network/host.js';
import { loadIdentity } from './network/identity.js';
import { MeshNode } from './node.js';
import { MESH_TIMING, type MeshOptions, type RunningMesh } from './options.js';

/**
 * Starts the mesh. Unreachable nodes are not an error: the mesh keeps dialling them.
 * @throws FlowbusError BAD_CONFIG (an empty secret), BAD_NODE_ADDRESS, BAD_IDENTITY, MESH_LISTEN_FAILED
 */
export async function startMesh(options: MeshOptions, gateway: MeshGateway): Promise<RunningMesh> {
  const { identityDir, host, port, mdns, secrets, allow, admits, timing = MESH_TIMING } = options;
  if (secrets.includes(''))
    throw new FlowbusError('BAD_CONFIG', "The mesh's secret is empty: give one, or none at all.");
  const join = options.join.map(parseAddress);
  const announce = options.announce.map(parseAddress);
  const identity = await loadIdentity(identityDir);
  const listen = addressOf(host, port);
  const libp2p = await createHost({ key: identity.key, listen, announce, mdns, secrets, allow, admits });
  const node = new MeshNode(options.node, libp2p, identity, gateway, timing, options.log, randomInt);
  if (options.onExcuses !== undefined) node.onExcuses = options.onExcuses;
  await node.start(join, mdns, options.lastRefusal);
  return node;
}
