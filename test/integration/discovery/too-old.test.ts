import assert from 'node:assert/strict';
import { noise } from '@libp2p/noise';
import { tcp } from '@libp2p/tcp';
import { multiaddr } from '@multiformats/multiaddr';
import { createLibp2p } from 'libp2p';
import { FIRST_SHARD } from '../../../ops/programs.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { unnumberedAbilities } from '../../support/unnumbered.js';
import { until } from '../../support/until.js';
import { fetchPage, startBroker } from '../broker/node.js';
import { freePorts, isWhole, startMember, stopMember, stopMembers } from './member.js';

const REFUSAL = /runs a release before 0\.5\.0\. Upgrade it to 0\.5\.0 first/;

// A mesh without a broker stands in for the old node.
describe('a node that meets a node of 0.4.0', () => {
  let node: RunningNode;
  afterEach(() => Promise.all([stopMembers(), node.stop()]));

  it('is not ready and links only once, until that node is upgraded', async () => {
    const [[port], identityDir] = [await freePorts(1), tempDir('too-old')];
    let dials = 0;
    const old = await startMember('old', { port, identityDir, admits: () => ++dials > 0 });
    const starting = startBroker(
      { node: 'new', shards: 1, meshPort: 0, join: [`127.0.0.1:${port}`] },
      { mesh: FIRST_SHARD },
    );
    await until('a link', () => old.gateway.life('new') !== null);
    const batch = unnumberedAbilities(0xff4b_b40d);
    old.gateway.life('new')!.link!.send(batch, 0, batch.length);
    node = await starting;
    await until('the refusal', async () => REFUSAL.test((await fetchPage(node, '/readyz')).body));
    assert.equal((await fetchPage(node, '/readyz')).status, 503);
    await until('further dials', () => dials > 2);
    assert.equal(old.gateway.lives.get('new')!.length, 1);

    await stopMember(old);
    const upgraded = await startMember('old', { port, identityDir });
    await until('a link', () => upgraded.gateway.life('new') !== null);
    await until('the end of the refusal', async () => !REFUSAL.test((await fetchPage(node, '/readyz')).body));
  });
});

// A bare libp2p host that offers only their wire stands in for the old nodes.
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
