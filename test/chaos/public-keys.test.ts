/** Tokens that are signed with private keys. The broker has only the public halves. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, type KeyObject } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { SignJWT } from 'jose';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { Run } from '../integration/cli/run.js';
import { ChangingFile, call, outcomeOf, tokenFor } from '../integration/security/secured.js';
import { until } from '../support/until.js';

const newKey = () => generateKeyPairSync('ed25519');

function keySet(keys: Record<string, { publicKey: KeyObject }>): object {
  return {
    keys: Object.entries(keys).map(([kid, { publicKey }]) => ({
      ...publicKey.export({ format: 'jwk' }),
      kid,
    })),
  };
}

function signed(
  kid: string,
  { privateKey }: { privateKey: KeyObject },
  claims: object = {},
): Promise<string> {
  return new SignJWT({ sub: 'worker-7', aud: 'bus', flowbus: {}, ...claims })
    .setProtectedHeader({ alg: 'EdDSA', kid })
    .setExpirationTime('1h')
    .sign(privateKey);
}

describe('public keys', () => {
  let node: RunningNode;
  const statusWith = async (token: string | Promise<string>): Promise<number> =>
    (await call(node, await token, 'GET /v1/agents')).status;

  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('come from a file, and change without a restart', async () => {
    const [first, second] = [newKey(), newKey()];
    const file = new ChangingFile(keySet({ first }));
    node = await startBroker({ jwksFile: file.path, tokenAudience: 'bus', expiryGrace: 100 });
    const claims = { aud: 'bus', flowbus: { subscribe: ['a'] } };
    const agent = await join(node.url, { agentId: 'worker-7', token: await signed('first', first, claims) });
    assert.equal(await outcomeOf(agent.subscribe('b', () => {})), 'FORBIDDEN_TOPIC');
    for (const token of [
      '',
      tokenFor('worker-7'),
      signed('first', first, { aud: undefined }),
      signed('second', second, claims),
    ])
      assert.equal(await statusWith(token), 401);

    file.write(keySet({ first, second }));
    await until('the new key', async () => (await statusWith(signed('second', second, claims))) === 200);
    const token = await signed('second', second, { ...claims, sub: 'worker-8' });
    const other = await join(node.url, { agentId: 'worker-8', token });
    const ends: string[] = [];
    for (const one of [agent, other])
      one
        .on('error', () => {})
        .on('warning', () => {})
        .on('disconnect', ({ code }) => void ends.push(`${one.agentId} ${code}`));

    file.write(keySet({ second }));
    await until('the old key to end', async () => (await statusWith(signed('first', first, claims))) === 401);
    await until('its connection to end', () => ends.length > 0);
    await other.subscribe('a', () => {});
    assert.deepEqual([ends[0], other.connected], ['worker-7 TOKEN_EXPIRED', true]);

    file.write(keySet({}));
    await until(
      'the last key to end',
      async () => (await statusWith(signed('second', second, claims))) === 401,
    );
  });

  it('verify what `flowbus token` signs with a private key of each kind', async () => {
    const pairs = {
      ed: newKey(),
      ec: generateKeyPairSync('ec', { namedCurve: 'P-256' }),
      rsa: generateKeyPairSync('rsa', { modulusLength: 2048 }),
    };
    node = await startBroker({ jwksFile: new ChangingFile(keySet(pairs)).path, tokenAudience: 'bus' });
    const made = async ({ privateKey }: { privateKey: KeyObject }): Promise<string> => {
      // PowerShell saves a file like this.
      const pem = String(privateKey.export({ type: 'pkcs8', format: 'pem' })).replaceAll('\n', '\r\n');
      const { path } = new ChangingFile(Buffer.from(`\ufeff${pem}`, 'utf16le'));
      const command = new Run([
        'token',
        'worker-7',
        '--signing-key-file',
        path,
        '--publish=a',
        '--token-audience=bus',
      ]);
      assert.equal(await command.exit(), 0, command.err);
      return command.out.trim();
    };
    for (const pair of Object.values(pairs)) {
      const token = await made(pair);
      assert.equal((await call(node, token, 'POST /v1/publish/a', 'x')).status, 202);
      assert.equal((await call(node, token, 'POST /v1/publish/b', 'x')).body.code, 'FORBIDDEN_TOPIC');
    }
    assert.equal(await statusWith(made(newKey())), 401);
  });

  it('come from a URL, which is fetched again for an unknown key, and may be down', async () => {
    const [first, second] = [newKey(), newKey()];
    let published: object | null = null;
    let fetches = 0;
    const provider = createServer((_, response) => {
      fetches++;
      response.writeHead(published === null ? 500 : 200).end(JSON.stringify(published));
    }).listen(0, '127.0.0.1');
    await once(provider, 'listening');
    try {
      node = await startBroker({
        jwksUrl: `http://127.0.0.1:${(provider.address() as AddressInfo).port}/keys`,
        tokenAudience: 'bus',
      });
      published = keySet({ first });
      assert.equal(await statusWith(signed('first', first)), 200);

      published = keySet({ first, second });
      await until('the added key', async () => (await statusWith(signed('second', second))) === 200);

      published = null;
      const before = fetches;
      const strangers = Array.from({ length: 50 }, (_, i) => statusWith(signed(`made-up-${i}`, first)));
      assert.deepEqual(new Set(await Promise.all(strangers)), new Set([401]));
      assert.ok(fetches - before < 5, `${fetches - before} fetches`);
      assert.equal(await statusWith(signed('first', first)), 200);

      published = keySet({});
      await until('the last keys to end', async () => {
        // An unknown key makes the node fetch before the minute is over.
        await statusWith(signed('made-up', first));
        return (await statusWith(signed('first', first))) === 401;
      });
    } finally {
      provider.closeAllConnections();
      provider.close();
    }
  });
});
