import assert from 'node:assert/strict';
import { createPrivateKey, createPublicKey, createSecretKey, generateKeyPairSync, sign } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { inspect } from 'node:util';
import type { Agent } from '../../../../lib/client/agent.js';
import { connectOver } from '../../../../lib/client/connect.js';
import { nodeCiphers } from '../../../../lib/client/encryption/ciphers-node.js';
import type { Message } from '../../../../lib/client/message.js';
import type { ConnectOptions } from '../../../../lib/client/options.js';
import { browserEd25519 } from '../../../../lib/client/signing/ed25519-browser.js';
import { nodeEd25519 } from '../../../../lib/client/signing/ed25519-node.js';
import { type LoadEd25519, openKeyring } from '../../../../lib/client/signing/keyring.js';
import type { FlowbusError } from '../../../../lib/errors.js';
import { jsonControl } from '../../../../lib/wire/control-shapes.js';
import { Encoding } from '../../../../lib/wire/frame.js';
import { isSignedBy, SIGNED_EXTRA } from '../../../../lib/wire/signature.js';
import { utf8 } from '../../../../lib/wire/text.js';
import { signedBytes } from '../../../support/signed-bytes.js';
import { until } from '../../../support/until.js';
import { URL as BROKER_URL, type DeliverFields, FakeBroker, message } from './fake-broker.js';

const PEM = generateKeyPairSync('ed25519', {
  privateKeyEncoding: { format: 'pem', type: 'pkcs8' },
  publicKeyEncoding: { format: 'pem', type: 'spki' },
});
const PRIVATE = createPrivateKey(PEM.privateKey);
const PUBLIC = createPublicKey(PEM.publicKey);
const JWK = PRIVATE.export({ format: 'jwk' });
const OTHER = generateKeyPairSync('ed25519');

const importPrivate = (isExtractable: boolean) =>
  crypto.subtle.importKey('jwk', JWK, 'Ed25519', isExtractable, ['sign']);

describe('the options signingKey and trustedKeys', () => {
  const DATA = utf8('data');
  const SIGNATURE = sign(null, DATA, PRIVATE);

  async function assertReads(privateKey: unknown, publicKey: unknown): Promise<void> {
    for (const trusted of [publicKey, [publicKey], { a: publicKey }, new Map([['a', [publicKey]]])]) {
      const keyring = await openKeyring(privateKey, trusted, nodeEd25519);
      assert.deepEqual(keyring.sign?.(DATA), SIGNATURE);
      assert.deepEqual(
        keyring.trustedFor('a').map((verify) => verify(DATA, SIGNATURE)),
        [true],
      );
    }
  }

  const SAVED: Record<string, (text: string) => unknown> = {
    text: (text) => text,
    bytes: (text) => Buffer.from(text),
    'text with a byte order mark and CRLF': (text) => `\ufeff${text.replaceAll('\n', '\r\n')}`,
    'bytes of UTF-16': (text) => Buffer.from(`\ufeff${text}`, 'utf16le'),
  };
  for (const [form, save] of Object.entries(SAVED)) {
    it(`accept PEM and JWK files as ${form}`, async () => {
      await assertReads(save(PEM.privateKey), save(PEM.publicKey));
      const [secret, open] = [JWK, { ...JWK, d: undefined }].map((jwk) => JSON.stringify(jwk, null, 2));
      await assertReads(save(secret), save(open));
    });
  }

  it('name the cause if a file in UTF-16 was read as UTF-8', async () => {
    const misread = Buffer.from(`\ufeff${PEM.privateKey}`, 'utf16le').toString();
    await assert.rejects(assertReads(misread, PEM.publicKey), {
      code: 'BAD_OPTION',
      message: /UTF-16 as bytes/,
    });
  });

  it('accept PEM on one line, as in an environment variable', async () => {
    for (const gap of ['\\n', ' '])
      await assertReads(PEM.privateKey.replaceAll('\n', gap), PEM.publicKey.replaceAll('\n', gap));
  });

  it('accept DER, also of a private key that includes its public key', async () => {
    const spki = PUBLIC.export({ format: 'der', type: 'spki' });
    const pkcs8 = PRIVATE.export({ format: 'der', type: 'pkcs8' });
    await assertReads(pkcs8, spki);
    const [version2, publicTag] = ['3051020101', '812100'].map((hex) => Buffer.from(hex, 'hex'));
    await assertReads(Buffer.concat([version2, pkcs8.subarray(5), publicTag, spki.subarray(-32)]), spki);
  });

  it('accept a JWK, a KeyObject and a CryptoKey', async () => {
    const jwk = PUBLIC.export({ format: 'jwk' });
    await assertReads(JWK, jwk);
    await assertReads(PRIVATE, PUBLIC);
    const publicKey = await crypto.subtle.importKey('jwk', jwk, 'Ed25519', true, ['verify']);
    await assertReads(await importPrivate(true), publicKey);
  });

  const p256 = generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey;
  const encrypted = PRIVATE.export({ format: 'pem', type: 'pkcs8', cipher: 'aes-128-cbc', passphrase: 'x' });
  const REFUSED: [string, () => object | Promise<object>, RegExp][] = [
    ['a public key to sign with', () => ({ signingKey: PEM.publicKey }), /^signingKey is a public key/],
    ['a private key to trust', () => ({ trustedKeys: [PUBLIC, JWK] }), /^trustedKeys\[1\] is a private key/],
    ['a P-256 KeyObject', () => ({ signingKey: p256 }), /not an Ed25519 key/],
    ['a P-256 PEM', () => ({ signingKey: p256.export({ format: 'pem', type: 'sec1' }) }), /not an Ed25519/],
    ['an X25519 key', () => ({ signingKey: generateKeyPairSync('x25519').privateKey }), /not an Ed25519/],
    ['an X25519 JWK', () => ({ signingKey: { ...JWK, crv: 'X25519' } }), /not an Ed25519 key/],
    ['a shared secret', () => ({ signingKey: createSecretKey(Buffer.alloc(32)) }), /not an Ed25519 key/],
    [
      'an AES CryptoKey',
      async () => ({
        signingKey: await crypto.subtle.generateKey({ name: 'AES-GCM', length: 128 }, true, ['encrypt']),
      }),
      /not an Ed25519 key/,
    ],
    ['a locked CryptoKey', async () => ({ signingKey: await importPrivate(false) }), /not extractable/],
    ['an encrypted PEM', () => ({ signingKey: encrypted }), /is encrypted/],
    ['a truncated PEM', () => ({ signingKey: PEM.privateKey.slice(0, 90) }), /is damaged/],
    ['a truncated JWK file', () => ({ signingKey: JSON.stringify(JWK).slice(0, -1) }), /is damaged/],
    ['a JWK with a short key', () => ({ signingKey: { ...JWK, d: JWK.d!.slice(4) } }), /is damaged/],
    ['two keys in one text', () => ({ trustedKeys: PEM.publicKey + PEM.publicKey }), /several PEM blocks/],
    ['a file name', () => ({ trustedKeys: { a: 'keys/a.pub' } }), /^trustedKeys\['a'\] is not a key/],
    ['a bare key, which may be private or public', () => ({ signingKey: JWK.d }), /is not a key/],
    ['an unset variable to sign with', () => ({ signingKey: undefined }), /^signingKey is undefined/],
    ['an unset variable to trust', () => ({ trustedKeys: undefined }), /^trustedKeys is undefined/],
    ['null', () => ({ signingKey: null }), /is not a key/],
    ['a promise of keys', () => ({ trustedKeys: Promise.resolve([PUBLIC]) }), /is not a key/],
    ['a JWK set', () => ({ trustedKeys: { keys: [JWK] } }), /JWK set/],
    ['a map from keys to agents', () => ({ trustedKeys: { [PEM.privateKey]: 'a' } }), /map agentIds to keys/],
  ];
  for (const [what, options, reason] of REFUSED) {
    it(`refuse ${what} before connecting, and quote no key`, async () => {
      const broker = new FakeBroker();
      await assert.rejects(broker.connect(await options()), (error: FlowbusError) => {
        assert.equal(error.code, 'BAD_OPTION');
        assert.match(error.message, reason);
        assert.doesNotMatch(error.message, /[\w+/-]{20}/);
        return error.cause === undefined;
      });
      assert.equal(broker.connections.length, 0);
    });
  }

  it('stay out of the output of console.log(agent) (long)', async () => {
    const agent = await new FakeBroker().connect({ signingKey: JWK });
    const shown = inspect(agent, { depth: null });
    await agent.close();
    assert.ok(shown.includes('keyring') && !shown.includes(JWK.d!));
  });
});

for (const [platform, load] of Object.entries({ Node: nodeEd25519, browsers: browserEd25519 })) {
  describe(`signatures with the Ed25519 of ${platform}`, () => {
    const SENT = { from: 'alice', topic: 'orders.new', payload: 'grüße', correlation: Uint8Array.of(1, 2) };
    const signature = sign(null, signedBytes({ ...SENT, encoding: Encoding.text }), PRIVATE);
    let broker: FakeBroker;
    let agent: Agent;
    afterEach(() => agent?.close());

    async function connect(options: ConnectOptions, ed25519: LoadEd25519 = load): Promise<void> {
      await agent?.close();
      broker = new FakeBroker();
      agent = await connectOver(
        broker.open,
        jsonControl,
        BROKER_URL,
        { agentId: 'me', ...options },
        ed25519,
        nodeCiphers,
      );
    }

    /** Lets the broker deliver the signed message, with `changes`. */
    async function receive(
      changes: DeliverFields & { from?: string; topic?: string } = {},
    ): Promise<Message> {
      const { from, topic, ...fields } = { ...SENT, ...changes };
      const got: Message[] = [];
      const subscription = await agent.subscribe('**', (received) => void got.push(received));
      const extensions = { correlation: SENT.correlation, signature, ...changes.extensions };
      broker.last.deliver(topic, from, 7, { ...fields, extensions });
      await until('the message', () => got.length === 1);
      await subscription.unsubscribe();
      return got[0];
    }

    it('match the test vector', async () => {
      const page = readFileSync(
        new URL('../../../../../docs/implementers/test-vectors.md', import.meta.url),
        'utf8',
      );
      const [data, expected] = [...page.matchAll(/^```signed part=\w+\n(.*?)^```$/gms)].map(([, body]) =>
        Buffer.from(body.replace(/#.*|\s/g, ''), 'hex'),
      );
      const signer = (await load()).signer(new Uint8Array(32));
      assert.deepEqual(Buffer.from(signer(data)), expected);
      const extensions = { correlation: Uint8Array.of(0, 0, 0, 1), signature: expected };
      const frame = message('_agent.worker-7', 'planner-1', 1, { payload: 'status?', extensions });
      assert.ok(isSignedBy(frame, 'planner-1', '_agent.worker-7', [(signed) => data.equals(signed)]));
    });

    it('cover the documented bytes of each outgoing message, beside its other options', async () => {
      await connect({ signingKey: PRIVATE });
      broker.last.announceTopic(3, 'with.id');
      const options = { correlation: SENT.correlation, key: 'k', headers: { h: 'v' }, ttl: 60_000 };
      agent.publish('größe', new Uint8Array(0));
      agent.publish('with.id', { n: 1 }, options);
      agent.send('bob', 'x'.repeat(5000), { priority: 'low' });
      const { published } = broker.last;
      await until('the messages', () => published.length === 3);
      for (const one of published)
        assert.deepEqual(
          Buffer.from(one.signature!),
          sign(null, signedBytes({ ...one, from: 'me' }), PRIVATE),
        );
      const { topicId, text, key, headers } = published[1];
      assert.deepEqual([topicId, text, key, headers], [3, '{"n":1}', 'k', { h: 'v' }]);
    });

    it('count towards the size limit', async () => {
      await connect({ signingKey: PRIVATE });
      const room = 65_536 - 40 - 'a'.length - SIGNED_EXTRA;
      assert.throws(() => agent.publish('a', new Uint8Array(room + 1)), { code: 'PAYLOAD_TOO_LARGE' });
      agent.publish('a', new Uint8Array(room));
      await until('the message', () => broker.last.published.length === 1);
      assert.equal(broker.last.published[0].size, 65_536);
    });

    it('fail if a signed part or the signature has changed', async () => {
      await connect({ trustedKeys: [OTHER.publicKey, PUBLIC] });
      assert.equal((await receive()).verified, true);
      for (const changes of [
        { from: 'bob' },
        { topic: 'orders.old' },
        { from: 'aliceo', topic: 'rders.new' },
        { payload: 'grüßt' },
        { encoding: Encoding.bytes },
        { extensions: { correlation: Uint8Array.of(1, 3) } },
        { extensions: { correlation: undefined } },
        { extensions: { signature: undefined } },
        { extensions: { signature: signature.subarray(1) } },
        { extensions: { signature: Buffer.concat([signature, Buffer.of(0)]) } },
        { extensions: { signature: new Uint8Array(64) } },
        { extensions: { signature: new Uint8Array(64).fill(255) } },
      ])
        assert.equal((await receive(changes)).verified, false, inspect(changes));
    });

    it('hold if only headers or the priority have changed', async () => {
      await connect({ trustedKeys: [PUBLIC] });
      assert.equal((await receive({ lane: 0, extensions: { headers: { added: 'later' } } })).verified, true);
    });

    it('count only with a key that is trusted for the sender', async () => {
      const verdicts: boolean[] = [];
      const choices: ConnectOptions['trustedKeys'][] = [
        { alice: [OTHER.publicKey, PUBLIC] },
        { alice: OTHER.publicKey, bob: PUBLIC },
        { bob: PUBLIC },
        [OTHER.publicKey],
        [],
        undefined,
      ];
      for (const trustedKeys of choices) {
        await connect({ signingKey: PRIVATE, ...(trustedKeys && { trustedKeys }) });
        verdicts.push((await receive()).verified);
      }
      assert.deepEqual(verdicts, [true, false, false, false, false, false]);
    });

    it('are checked only when `verified` is read, and only once', async () => {
      const ed25519 = await load();
      let checks = 0;
      await connect({ trustedKeys: [PUBLIC] }, () => ({
        ...ed25519,
        verifier: (key) => (data, bytes) => ++checks > 0 && ed25519.verifier(key)(data, bytes),
      }));
      const received = await receive();
      assert.equal(checks, 0);
      assert.deepEqual([received.verified, received.verified, checks], [true, true, 1]);
    });

    it('are neither loaded, sent nor verified by an agent without keys', async () => {
      await connect({}, () => assert.fail('loaded'));
      agent.publish('a', 'x');
      assert.equal((await receive()).verified, false);
      await until('the message', () => broker.last.published.length === 1);
      assert.equal(broker.last.published[0].flags, 0);
    });
  });
}
