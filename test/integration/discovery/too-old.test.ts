/** A node beside nodes before 0.4.0. A bare libp2p host that offers only their wire stands in for them. */
import assert from 'node:assert/strict';
import { noise } from '@libp2p/noise';
import { tcp } from '@libp2p/tcp';
import { multiaddr } from '@multiformats/multiaddr';
import { createLibp2p } from 'libp2p';
import { until } from '../../support/until.js';
import { isWhole, startMember, stopMembers } from './member.js';

const REFUSAL = /runs a release before 0\.4\.0\. Upgrade it to 0\.4\.0 first/;

describe('a node that meets a node before 0.4.0', () => {
  let old: Awaited<ReturnType<typeof createLibp2p>>;
  let address: string;
  beforeEach(async () => {
    old = await createLibp2p({
      addresses: { listen: ['/ip4/127.0.0.1/tcp/0'] },
      transports: [tcp()],
      connectionEncrypters: [(parts) => Object.assign(noise()(parts), { protocol: '/flowbus/sealed/1' })],
    });
    address = String(old.getMultiaddrs()[0]).replace(/\/p2p\/.*/, '');
  });
  afterEach(() => Promise.all([stopMembers(), old.stop()]));

  it('is refused if it joins only that node', async () => {
    const { mesh, lines } = await startMember('new', { join: [address] });
    await until('the refusal', () => mesh.refusal !== null);
    assert.match(mesh.refusal!, REFUSAL);
    assert.ok(lines.some((line) => line.startsWith('NODE_TOO_OLD')));
  });

  it('is refused if it knows no address, and only that node dials it', async () => {
    const { mesh, lines } = await startMember('new');
    await assert.rejects(old.dial(multiaddr(mesh.addresses[0])));
    await until('the refusal', () => mesh.refusal !== null);
    assert.match(mesh.refusal!, REFUSAL);
    assert.ok(lines.some((line) => line.startsWith('NODE_TOO_OLD')));
  });

  it('serves once it has a link to a current node', async () => {
    const a = await startMember('a', { join: [address] });
    await until('the refusal', () => a.mesh.refusal !== null);
    const b = await startMember('b', { join: [a.mesh.addresses[0]] });
    await until('both serve', () => isWhole([a, b]) && a.mesh.refusal === null && b.mesh.refusal === null);
  });
});
