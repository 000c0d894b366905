import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { generateKeyPair } from '@libp2p/crypto/keys';
import type { Logger, MessageStream } from '@libp2p/interface';
import type { NoiseComponents } from '@libp2p/noise';
import { peerIdFromPrivateKey } from '@libp2p/peer-id';
import { AbstractMessageStream, type SendResult } from '@libp2p/utils';
import fc from 'fast-check';
import { encrypters, probePlatform } from '../../../../discovery/network/handshake.js';
import { NoiseRecords } from '../../../../discovery/network/noise-records.js';
import { SealedConnection } from '../../../../discovery/network/sealed.js';

const platform = probePlatform();
const version1 = (components: NoiseComponents) => encrypters(platform, () => {})[1](components);

const log: Logger = Object.assign(() => {}, {
  enabled: false,
  error: () => {},
  trace: () => {},
  newScope: () => log,
});

/** One end of a wire that delivers asynchronously, in chunks of any size. */
class Wire extends AbstractMessageStream {
  other!: Wire;
  /** Sizes of the pieces, in turn. */
  cuts: readonly number[] = [1 << 20];
  /** Everything that was sent. */
  readonly seen: Buffer[] = [];
  /** Flips a bit in the byte that lies this many bytes ahead. */
  damageIn = Number.POSITIVE_INFINITY;
  #cut = 0;

  constructor() {
    super({ log, direction: 'outbound' });
  }

  sendData(data: Parameters<AbstractMessageStream['sendData']>[0]): SendResult {
    const bytes = Buffer.from(data.slice());
    if (this.damageIn < bytes.length) bytes[this.damageIn] ^= 4;
    this.damageIn -= bytes.length;
    this.seen.push(bytes);
    for (let at = 0; at < bytes.length; ) {
      const piece = bytes.subarray(at, at + this.cuts[this.#cut++ % this.cuts.length]);
      at += piece.length;
      setImmediate(() => this.other.onData(piece));
    }
    return { sentBytes: bytes.length, canSendMore: true };
  }

  async close(): Promise<void> {
    this.onTransportClosed();
  }

  sendReset(): void {
    setImmediate(() => this.other.onRemoteReset());
  }

  sendPause(): void {}
  sendResume(): void {}
}

async function components(): Promise<NoiseComponents> {
  const privateKey = await generateKeyPair('Ed25519');
  const upgrader = { getStreamMuxers: () => new Map() };
  const peerId = peerIdFromPrivateKey(privateKey);
  return { privateKey, peerId, logger: { forComponent: () => log }, upgrader } as unknown as NoiseComponents;
}

/** Two connections that have completed their handshake. */
async function pair() {
  const [near, far] = [new Wire(), new Wire()];
  near.other = far;
  far.other = near;
  const [one, two] = await Promise.all([components(), components()]);
  const [dialled, accepted] = await Promise.all([
    version1(one).secureOutbound(near),
    version1(two).secureInbound(far),
  ]);
  assert.equal(dialled.remotePeer.toString(), two.peerId.toString());
  assert.equal(accepted.remotePeer.toString(), one.peerId.toString());
  const of = ({ connection }: { connection: MessageStream }) => connection as SealedConnection;
  return { wire: near, from: of(dialled), to: of(accepted) };
}

function collect(connection: SealedConnection): { link: Buffer[]; libp2p: Buffer[] } {
  const came = { link: [] as Buffer[], libp2p: [] as Buffer[] };
  connection.addEventListener('message', ({ data }) => void came.libp2p.push(Buffer.from(data.slice())));
  connection.listen((bytes) => void came.link.push(Buffer.from(bytes)));
  return came;
}

const turns = async (count: number): Promise<void> => {
  for (let i = 0; i < count; i++) await new Promise((resolve) => setImmediate(resolve));
};

describe('a sealed connection of version 1', () => {
  let now = 0;
  // A slow machine must not spread the input over more turns.
  beforeEach(() => void mock.method(performance, 'now', () => now));
  afterEach(() => mock.reset());

  it('lets slow input wait for later turns, and handles the rest when the peer closes', async () => {
    const { wire, from, to } = await pair();
    const came: number[] = [];
    to.listen(([first]) => {
      now += 10;
      came.push(first);
    });
    for (const byte of [1, 2, 3]) from.sendOnLink(Uint8Array.of(byte));
    await turns(1);
    assert.deepEqual(came, [1]);
    await wire.other.close();
    assert.deepEqual(came, [1, 2, 3]);
  });

  it('delivers both channels in order, however the wire splits the bytes', async () => {
    const { wire, from, to } = await pair();
    const came = collect(to);
    const size = fc.oneof(fc.integer({ min: 1, max: 300 }), fc.integer({ min: 65_000, max: 140_000 }));
    const sends = fc.array(fc.record({ isLink: fc.boolean(), size, fill: fc.nat(255) }), { maxLength: 6 });
    const cuts = fc.array(fc.oneof(fc.constantFrom(1, 2, 3), fc.integer({ min: 1000, max: 70_000 })), {
      minLength: 1,
      maxLength: 4,
    });
    await fc.assert(
      fc.asyncProperty(sends, cuts, async (messages, sizes) => {
        wire.cuts = [...sizes, 50_000];
        for (const which of [came.link, came.libp2p]) which.length = 0;
        const sent = { link: [] as Buffer[], libp2p: [] as Buffer[] };
        for (const { isLink, size: length, fill } of messages) {
          const bytes = Buffer.alloc(length, fill);
          sent[isLink ? 'link' : 'libp2p'].push(bytes);
          if (isLink) from.sendOnLink(bytes);
          else from.send(bytes);
        }
        await turns(2);
        for (const which of ['link', 'libp2p'] as const)
          assert.ok(Buffer.concat(came[which]).equals(Buffer.concat(sent[which])), which);
      }),
      { numRuns: 60 },
    );
  });

  it('writes each send as one encrypted chunk', async () => {
    const { wire, from, to } = await pair();
    const came = collect(to);
    wire.seen.length = 0;
    from.sendOnLink(Buffer.from('a secret plan'));
    await turns(2);
    assert.equal(String(came.link), 'a secret plan');
    assert.equal(wire.seen.length, 1);
    assert.equal(wire.seen[0].length, 2 + 1 + 13 + 16);
    assert.ok(!wire.seen[0].includes('secret'));
  });

  it('breaks on both sides when a bit is flipped, and drops that record (long)', async () => {
    const length = 2 + 1 + 20 + 16;
    for (let at = 0; at < length; at++) {
      const { wire, from, to } = await pair();
      const came = collect(to);
      wire.damageIn = at;
      // Send enough further bytes to satisfy a corrupted, larger length.
      for (let i = 0; i < 40; i++) from.sendOnLink(Buffer.alloc(i === 0 ? 20 : 1700, 7));
      await turns(4);
      assert.deepEqual([to.status, from.status, came.link.length], ['aborted', 'reset', 0], `byte ${at}`);
    }
  });

  it('buffers a greeting until a listener is set, but no more', async () => {
    const { from, to } = await pair();
    from.sendOnLink(Buffer.from('I am '));
    from.sendOnLink(Buffer.from('node-a'));
    await turns(2);
    assert.equal(Buffer.concat(collect(to).link).toString(), 'I am node-a');

    const other = await pair();
    other.from.sendOnLink(Buffer.alloc(5000));
    await turns(2);
    assert.equal(other.to.status, 'aborted');
  });

  it('ends when Noise can encrypt no more records, to force a new handshake', () => {
    const [near, far] = [new Wire(), new Wire()];
    near.other = far;
    const encrypt = (): never => {
      throw new Error('a new handshake must be performed');
    };
    const connection = new SealedConnection(
      near,
      (listener) => new NoiseRecords(near, { encrypt, decrypt: (sealed) => sealed }, listener),
      { peer: 'peer', process: '', isTwin: false },
    );
    assert.throws(() => connection.sendOnLink(Buffer.from('x')), /new handshake/);
    assert.deepEqual([connection.status, near.status], ['aborted', 'aborted']);
  });
});
