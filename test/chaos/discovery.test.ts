import assert from 'node:assert/strict';
import { randomBytes, randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { cpSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createConnection, createServer } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { mock } from 'node:test';
import { DirectoryReplica } from '../../discovery/directory/replica.js';
import type { Link } from '../../discovery/link/link.js';
import { createHost, GOSSIP_TOPIC } from '../../discovery/network/host.js';
import { loadIdentity } from '../../discovery/network/identity.js';
import { MeshNode } from '../../discovery/node.js';
import { MESH_TIMING } from '../../discovery/options.js';
import { FlowbusError } from '../../lib/errors.js';
import { MAX_NODE_RECORD } from '../../lib/mesh.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import {
  freePorts,
  isWhole,
  type Member,
  Numbers,
  PATIENT,
  startMember,
  stopMember,
  stopMembers,
} from '../integration/discovery/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

type Told = Parameters<DirectoryReplica['receive']>;

const isCode = (code: string) => (error: unknown) => error instanceof FlowbusError && error.code === code;

function assertNothingWrong(all: readonly Member[]): void {
  for (const { name, gateway } of all) assert.deepEqual(gateway.wrong, [], name);
}

/** Checks whether a multicast datagram comes back. */
async function hasMulticast(): Promise<boolean> {
  const group = '224.0.0.251';
  const socket = createSocket({ type: 'udp4', reuseAddr: true }).bind(0);
  try {
    await once(socket, 'listening');
    socket.addMembership(group);
    socket.send('hello', socket.address().port, group);
    await once(socket, 'message', { signal: AbortSignal.timeout(1000) });
    return true;
  } catch {
    return false;
  } finally {
    socket.close();
  }
}

/** Sends numbers from each member to every other one, and checks that all arrive. */
async function exchange(all: readonly Member[], count = 20): Promise<void> {
  const expected = new Map<Member, number[]>();
  for (const member of all) {
    const others = all.filter((other) => other !== member);
    expected.set(
      member,
      others.map((other) => (other.gateway.life(member.name)?.sent ?? 0) + count),
    );
  }
  for (let i = 0; i < count; i++)
    for (const { gateway } of all) for (const other of all) gateway.send(other.name, 100);
  await until('numbers arrive', () =>
    all.every((member) => {
      const others = all.filter((other) => other !== member);
      return others.every(({ name }, i) => member.gateway.life(name)?.received === expected.get(member)?.[i]);
    }),
  );
  assertNothingWrong(all);
}

describe('mesh', function () {
  // The machine may be busy with other things.
  this.timeout(60_000);
  const proxies: TcpProxy[] = [];

  /** A member whom others reach only through a proxy. */
  async function startBehind(name: string, joins: string[]): Promise<{ member: Member; proxy: TcpProxy }> {
    const [port] = await freePorts(1);
    const proxy = await TcpProxy.open(port);
    proxies.push(proxy);
    const announce = [proxy.url.replace('ws://', '')];
    return { member: await startMember(name, { port, announce, join: joins, timing: PATIENT }), proxy };
  }

  afterEach(async () => {
    await stopMembers();
    for (const proxy of proxies.splice(0)) proxy.close();
  });

  it('a node has joined only after its seed has listed the nodes that it knows', async () => {
    const [port] = await freePorts(1);
    const first = await startMember('first', { port, timing: PATIENT });
    const { receive } = DirectoryReplica.prototype;
    const late: (() => void)[] = [];
    const held = mock.method(
      DirectoryReplica.prototype,
      'receive',
      function (this: DirectoryReplica, ...what: Told) {
        if (this.node === 'second' && what[1].type === 'digest') late.push(() => receive.apply(this, what));
        else receive.apply(this, what);
      },
    );
    try {
      const second = await startMember('second', { join: [`127.0.0.1:${port}`], timing: PATIENT });
      while (late.length === 0) {
        assert.ok(!second.mesh.hasJoined);
        await new Promise(setImmediate);
      }
      await until('a link', () => isWhole([first, second]));
      assert.ok(!second.mesh.hasJoined);
      for (const hear of late) hear();
      await until('the end of it', () => second.mesh.hasJoined);
    } finally {
      held.mock.restore();
    }
  });

  it('five nodes that each know one other, and start at the same time, become one mesh', async () => {
    const ports = await freePorts(5);
    const all = await Promise.all(
      ports.map((port, i) => startMember(`n${i}`, { port, join: [`127.0.0.1:${ports[(i + 1) % 5]}`] })),
    );
    await until('all know each other', () => isWhole(all));
    await exchange(all);
    all[3].mesh.write('later', Buffer.from('news'));
    all[4].mesh.write('record', null);
    await until('changes are everywhere', () =>
      all
        .slice(0, 3)
        .every(({ gateway: { records } }) => records.get('n3 later') === 'news' && !records.has('n4 record')),
    );
    const nodes = all[1].mesh.nodes();
    assert.deepEqual(
      nodes.map(({ node, state, agents }) => [node, state, agents]),
      [
        ['n1', 'alive', 1],
        ['n0', 'alive', 1],
        ['n2', 'alive', 1],
        ['n3', 'alive', 2],
        ['n4', 'alive', 0],
      ],
    );
    await until('round trips are measured', () =>
      all[1].mesh.nodes().every(({ node, roundTrip }) => node === 'n1' || (roundTrip ?? 0) > 0),
    );
    for (const { node, bytesIn, bytesOut, addresses } of all[1].mesh.nodes().slice(1)) {
      assert.ok(bytesIn > 2000 && bytesOut > 2000, node);
      assert.deepEqual(addresses, all.find(({ name }) => name === node)?.mesh.addresses);
    }
  });

  it('a seed that is down is retried quietly until it answers', async () => {
    const [port] = await freePorts(1);
    const timing = { ...MESH_TIMING, dialer: { ...MESH_TIMING.dialer, quickest: 20, slowest: 50 } };
    const one = await startMember('one', { join: [`127.0.0.1:${port}`], timing });
    const address = `/ip4/127.0.0.1/tcp/${port}`;
    await until('the first attempt has failed', () =>
      one.lines.some((line) => line.endsWith('keeps retrying')),
    );
    assert.deepEqual(
      one.mesh.nodes().map(({ node, state }) => [node, state]),
      [
        ['one', 'alive'],
        [address, 'joining'],
      ],
    );
    let attempts = 0;
    const refusing = createServer((socket) => {
      attempts++;
      socket.destroy();
    }).listen(port, '127.0.0.1');
    await until('more attempts', () => attempts > 5);
    assert.equal(one.lines.length, 2, one.lines.join('\n'));
    assert.equal(one.mesh.refusal, null);
    refusing.close();
    await once(refusing, 'close');
    const seed = await startMember('seed', { port });
    await until('they have met', () => isWhole([one, seed]));
    await until('it is no longer joining', () => one.mesh.nodes().length === 2);
  });

  it('a steady trickle of batches gets at most five acknowledgements a second', async () => {
    const [port] = await freePorts(1);
    const first = await startMember('first', { port, timing: PATIENT });
    const second = await startMember('second', { join: [`127.0.0.1:${port}`], timing: PATIENT });
    await until('the mesh is whole', () => isWhole([first, second]));
    const acks = mock.method((first.gateway.life('second')!.link as Link).outgoing, 'acknowledge').mock;
    const began = performance.now();
    await until('three acknowledgements', () => first.gateway.send('second') && acks.callCount() >= 3);
    assert.ok(performance.now() - began > 500);
  });

  it('broken connections lose and repeat nothing', async () => {
    const { member: a, proxy: first } = await startBehind('a', []);
    const { member: b, proxy: second } = await startBehind('b', [a.mesh.addresses[0]]);
    const both = [a, b];
    await until('they are linked', () => isWhole(both));
    let isSending = true;
    const senders = both.map(async ({ gateway, name }) => {
      for (let i = 0; isSending; i++) {
        while (gateway.send(name === 'a' ? 'b' : 'a', i % 10 === 0 ? 60_000 : 200) && i % 100 !== 0) i++;
        await new Promise((resolve) => setTimeout(resolve, 1));
      }
    });
    for (let cut = 0; cut < 4; cut++) {
      const before = both.map(
        ({ gateway }) => gateway.life(gateway === a.gateway ? 'b' : 'a')?.received ?? 0,
      );
      await until('numbers come both ways', () =>
        both.every(({ gateway }, i) => (gateway.life(i === 0 ? 'b' : 'a')?.received ?? 0) > before[i] + 500),
      );
      for (const proxy of [first, second]) proxy.cut();
      for (const proxy of [first, second]) proxy.release();
    }
    isSending = false;
    await Promise.all(senders);
    await until('everything has come', () =>
      both.every(
        ({ gateway }, i) =>
          gateway.life(i === 0 ? 'b' : 'a')?.received === both[1 - i].gateway.life(i === 0 ? 'a' : 'b')?.sent,
      ),
    );
    assertNothingWrong(both);
    assert.deepEqual([a.gateway.lives.get('b')?.length, b.gateway.lives.get('a')?.length], [1, 1]);
  });

  it('a connection that swallows data is detected and replaced', async () => {
    const { member: a, proxy: first } = await startBehind('a', []);
    const { member: b, proxy: second } = await startBehind('b', [a.mesh.addresses[0]]);
    await until('they are linked', () => isWhole([a, b]));
    await exchange([a, b]);
    for (const proxy of [first, second]) proxy.swallow();
    for (let i = 0; i < 10; i++)
      for (const { gateway } of [a, b]) gateway.send(gateway === a.gateway ? 'b' : 'a');
    await exchange([a, b]);
    assert.equal(a.gateway.lives.get('b')?.length, 1);
  });

  it('a node that leaves is removed at once, and keeps its identity when it returns', async () => {
    const options = { identityDir: tempDir('identity') };
    const a = await startMember('a');
    const b = await startMember('b', { ...options, join: [a.mesh.addresses[0]] });
    await until('they are linked', () => isWhole([a, b]));
    const { peerId } = b.mesh;
    const [, before] = a.mesh.nodes();
    b.gateway.send('a');
    await stopMember(b);
    await until('it has left', () => a.gateway.states.get('b') === 'left' && a.gateway.linked === 0);
    assert.equal(a.gateway.records.has('b record'), false);
    assert.deepEqual(a.gateway.lives.get('b')?.at(-1)?.received, 1);
    // No seed is given: the node remembers the address of its peer.
    const again = await startMember('b', options);
    await until('it is back', () => isWhole([a, again]));
    assert.equal(again.mesh.peerId, peerId);
    assert.ok(a.mesh.nodes()[1].incarnation > before.incarnation);
    await exchange([a, again]);
  });

  it('refuses peers with another secret, peers that are not allowed, and garbage', async () => {
    const secrets = ['a text that only nodes know'];
    const a = await startMember('a', { secrets });
    const target = [a.mesh.addresses[0]];
    const wrong = await startMember('wrong', { secrets: ['another text'], join: target });
    const none = await startMember('none', { join: target });
    await until('both know that they are refused', () =>
      [wrong, none].every(({ mesh }) => mesh.refusal !== null),
    );
    assert.match(
      wrong.mesh.refusal!,
      /has another mesh secret or another clusterId: give all nodes the same meshSecret/,
    );
    assert.match(none.mesh.refusal!, /asks for a mesh secret/);
    assert.ok(wrong.lines.some((line) => line.startsWith('MESH_REFUSED mesh: not ready')));
    const port = Number(target[0].split('/').at(-1));
    for (const bytes of [Buffer.from('GET / HTTP/1.1\r\n\r\n'), Buffer.alloc(100_000, 7)]) {
      const socket = createConnection({ port, host: '127.0.0.1' });
      socket.on('error', () => {});
      socket.resume().end(bytes);
      await new Promise((resolve) => socket.once('close', resolve));
    }
    const b = await startMember('b', { secrets, join: target });
    await until('the one with the secret is there', () => isWhole([a, b]));
    const closed = await startMember('closed', { secrets, allow: [a.mesh.peerId] });
    const c = await startMember('c', { secrets, join: [closed.mesh.addresses[0]] });
    const picky = await startMember('picky', { secrets, allow: [closed.mesh.peerId], join: target });
    await until('both know of meshAllow', () => [c, picky].every(({ mesh }) => mesh.refusal !== null));
    assert.ok(c.mesh.refusal!.endsWith(`add ${c.mesh.peerId} to its meshAllow`), c.mesh.refusal!);
    assert.ok(picky.mesh.refusal!.endsWith(`add ${a.mesh.peerId} here`), picky.mesh.refusal!);
    for (const { mesh } of [a, b, closed]) assert.equal(mesh.refusal, null);
    await exchange([a, b]);
    assert.deepEqual(
      [wrong, none, closed, c].map(({ gateway }) => gateway.linked),
      [0, 0, 0, 0],
    );
    assert.equal(a.gateway.life('wrong') ?? a.gateway.life('none') ?? a.gateway.life('picky'), null);
  });

  it('distinguishes a node without a secret from another program', async () => {
    const answers = [['\x13', '/multistream/1.0.0\n'], ['HTTP/1.1 400 Bad Request\r\n\r\n']];
    const lines: string[] = [];
    for (const [first, rest = ''] of answers) {
      const server = createServer({ noDelay: true }, (socket) => {
        socket
          .on('error', () => {})
          .once('data', () => socket.write(first, () => setImmediate(() => socket.end(rest))));
      }).listen(0, '127.0.0.1');
      await once(server, 'listening');
      const { port } = server.address() as AddressInfo;
      const member = await startMember('a', { secrets: ['a secret'], join: [`127.0.0.1:${port}`] });
      await until('the first attempt has failed', () => member.lines.length > 1).finally(() =>
        server.close(),
      );
      lines.push(member.lines[1]);
    }
    assert.match(lines[0], /^MESH_REFUSED .* has no mesh secret/);
    assert.match(lines[1], /cannot reach this address yet/);
  });

  it('does not mistake a stalled node for one with another secret', async () => {
    const secrets = ['a secret'];
    const [port] = await freePorts(1);
    const a = await startMember('a', { secrets, port });
    let connections = 0;
    // The first connection gets no answer.
    const front = createServer((socket) => {
      socket.on('error', () => {});
      if (++connections === 1) socket.resume();
      else pipeline(socket, createConnection({ port, host: '127.0.0.1' }), socket, () => {});
    }).listen(0, '127.0.0.1');
    await once(front, 'listening');
    const join = [`127.0.0.1:${(front.address() as AddressInfo).port}`];
    const b = await startMember('b', { secrets, join });
    await until('they are linked', () => isWhole([a, b])).finally(() => front.close());
    assert.doesNotMatch(b.lines.join(), /MESH_REFUSED/);
  });

  it('rotates its secret node by node without cutting a node off', async () => {
    const [former, next] = ['the secret of last year', 'the secret of this year'];
    const a = await startMember('a', { secrets: [former] });
    const join = [a.mesh.addresses[0]];
    const b = await startMember('b', { secrets: [former], join });
    await until('they are linked', () => isWhole([a, b]));
    a.mesh.replaceSecrets([next, former]);
    // It dials the others, which have the former secret only.
    const c = await startMember('c', { secrets: [next, former], join: [b.mesh.addresses[0]] });
    await until('a node with both secrets is in', () => isWhole([a, b, c]));
    b.mesh.replaceSecrets([next, former]);
    for (const { mesh } of [a, b, c]) mesh.replaceSecrets([next]);
    const late = await startMember('late', { secrets: [former], join });
    const d = await startMember('d', { secrets: [next], join });
    await until('a node with the new secret is in', () => isWhole([a, b, c, d]));
    await exchange([a, b, c, d]);
    assert.equal(late.gateway.linked, 0);
    for (const { lines } of [a, b, c, d]) assert.ok(!lines.join().includes('MESH_REFUSED'), lines.join());
    for (const [from, to] of [
      [a, b],
      [b, a],
      [a, c],
    ] as const)
      assert.equal(from.gateway.lives.get(to.name)?.length, 1, `one link from ${from.name} to ${to.name}`);
  });

  it('refuses a second node of the same name, and both say why', async () => {
    const a = await startMember('a');
    const b = await startMember('b', { join: [a.mesh.addresses[0]] });
    await until('they are linked', () => isWhole([a, b]));
    const timing = { ...MESH_TIMING, dialer: { ...MESH_TIMING.dialer, refused: 1000 } };
    const twin = await startMember('b', { join: [a.mesh.addresses[0]], timing });
    const says = ({ lines }: Member) => lines.filter((line) => line.startsWith('NODE_NAME_TAKEN')).length;
    await until('both have said it', () => says(a) === 1 && says(twin) === 1);
    await exchange([a, b]);
    assert.equal(twin.gateway.linked, 0);
    assert.match(twin.mesh.refusal!, /another one is called b too/);
    assert.equal(a.gateway.records.get('b record'), 'of b');
    // The name is free again when the first one has gone.
    await stopMember(b);
    await until('the twin has its place', () => isWhole([a, twin]));
  });

  describe('with a copy of a data directory', () => {
    const saysCure = ({ lines }: Member) =>
      lines.some((line) => /^MESH_KEY_SHARED.*empty data directory/.test(line));

    function copyOf(dir: string): string {
      const copy = tempDir('identity');
      cpSync(dir, copy, { recursive: true });
      return copy;
    }

    it('says so on both nodes when the copy joins the original', async () => {
      const [port] = await freePorts(1);
      const dir = tempDir('identity');
      const join = [`127.0.0.1:${port}`];
      const original = await startMember('a', { identityDir: dir, port, join });
      await until('it has passed over its own address', () => original.mesh.hasJoined);
      assert.ok(!saysCure(original));
      const copy = await startMember('b', { identityDir: copyOf(dir), join });
      await until('both say it', () => saysCure(original) && saysCure(copy));
      assert.match(copy.mesh.refusal!, /same mesh key/);
      assert.equal(original.mesh.refusal, null);
    });

    for (const name of ['b', 'c'])
      it(`lets a third node refuse the copy of b that is called ${name}, and keep the original`, async () => {
        const third = await startMember('a');
        const dir = tempDir('identity');
        const join = [third.mesh.addresses[0]];
        const original = await startMember('b', { identityDir: dir, join });
        await until('they are linked', () => isWhole([third, original]));
        const copy = await startMember(name, { identityDir: copyOf(dir), join });
        await until('both say it', () => saysCure(third) && saysCure(copy));
        await until('the copy is refused', () => copy.mesh.refusal?.includes('mesh key') === true);
        await until('the original is linked', () => isWhole([third, original]));
        assert.deepEqual([third.mesh.refusal, original.mesh.refusal], [null, null]);
      });
  });

  it('restarts gossip that has stopped on a live connection', async () => {
    const a = await startMember('a');
    const lines: string[] = [];
    const log = {
      debug: () => {},
      info: () => {},
      warn: () => {},
      error: (_: object, line: string) => lines.push(line),
    };
    const identity = await loadIdentity(null);
    const host = await createHost({
      key: identity.key,
      listen: '/ip4/127.0.0.1/tcp/0',
      announce: [],
      mdns: false,
      secrets: [],
    });
    const gateway = new Numbers();
    const node = new MeshNode('b', host, identity, gateway, MESH_TIMING, log, randomInt);
    await node.start(a.mesh.addresses, false);
    try {
      const { streamsOutbound } = host.services.gossip as unknown as {
        streamsOutbound: Map<string, { rawStream: { abort(reason: Error): void } }>;
      };
      const subscribers = () => host.services.gossip.getSubscribers(GOSSIP_TOPIC).length;
      await until('gossip has begun', () => streamsOutbound.has(a.mesh.peerId) && subscribers() === 1);
      const [connection] = host.getConnections();
      streamsOutbound.get(a.mesh.peerId)?.rawStream.abort(new Error('by the test'));
      assert.equal(streamsOutbound.has(a.mesh.peerId), false);
      await until('gossip has begun again', () => streamsOutbound.has(a.mesh.peerId) && subscribers() === 1);
      assert.notEqual(host.getConnections()[0], connection);
      await until('the link is there', () => node.nodes()[1].roundTrip !== null);
      assert.equal(gateway.lives.get('a')?.length, 1);
      assert.deepEqual(lines, []);
    } finally {
      await node.close();
    }
  });

  it('nodes on one LAN find each other by mDNS', async function () {
    if (!(await hasMulticast())) {
      console.log('      skipped: no multicast on this machine');
      this.skip();
    }
    const secrets = [randomBytes(16).toString('hex')];
    const both = [
      await startMember('a', { mdns: true, secrets }),
      await startMember('b', { mdns: true, secrets }),
    ];
    await until('they have met', () => isWhole(both));
  });

  it('rejects bad options with the matching error', async () => {
    await assert.rejects(startMember('a', { join: ['nowhere'] }), isCode('BAD_NODE_ADDRESS'));
    const a = await startMember('a');
    const port = Number(a.mesh.addresses[0].split('/').at(-1));
    await assert.rejects(startMember('b', { port }), isCode('MESH_LISTEN_FAILED'));
    const dir = tempDir('identity');
    writeFileSync(join(dir, 'mesh.key'), 'no key');
    await assert.rejects(startMember('c', { identityDir: dir }), isCode('BAD_IDENTITY'));
    await assert.rejects(startMember('d', { secrets: [''] }), isCode('BAD_CONFIG'));
    assert.throws(() => a.mesh.write('', Buffer.from('x')), RangeError);
    assert.throws(() => a.mesh.write('large', Buffer.alloc(MAX_NODE_RECORD)), RangeError);
  });
});
