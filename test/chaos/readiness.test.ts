/** What /readyz and the metrics say about keys, certificates and files that a node cannot use. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { issueToken } from '../../lib/security/token.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { fetchPage, startBroker } from '../integration/broker/node.js';
import { ask } from '../integration/broker/secure-node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { SECRET } from '../integration/security/secured.js';
import { Authority, type Issued } from '../support/certificates.js';
import { AUDIENCE, Provider } from '../support/provider.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const DAY = 86_400;

describe('the readiness of a node', () => {
  const runs: Run[] = [];
  let provider: Provider;
  let node: RunningNode | undefined;

  beforeEach(async () => {
    provider = await Provider.start();
  });
  afterEach(async () => {
    await endAll(runs.splice(0));
    await node?.stop();
    provider.stop();
  });

  it('ends while the node has no keys, and begins when its provider answers', async () => {
    provider.status = 503;
    const started = await startBroker({ jwksUrl: `${provider.url}/keys`, tokenAudience: AUDIENCE });
    node = started;
    const { status, body } = await fetchPage(started, '/readyz');
    assert.equal(status, 503);
    assert.match(JSON.parse(body).reasons.join(), /^the keys for tokens could not be fetched yet/);
    assert.equal((await fetchPage(started, '/healthz')).status, 200);

    provider.status = 200;
    // A token makes the node fetch before its next attempt is due.
    const headers = { authorization: `Bearer ${await provider.sign({ sub: 'ann' })}` };
    await fetch(`${started.url.replace('ws', 'http')}/v1/whoami`, { headers });
    await until('readiness', async () => (await fetchPage(started, '/readyz')).status === 200);
  });

  it('outlasts files that cannot be used, but not the certificate, and the metrics show both', async () => {
    const authority = new Authority();
    const dir = tempDir('readiness');
    const { cert, key } = authority.issue(undefined, 1);
    const files = {
      rights: "agents: { '*': { admin: read } }",
      keys: JSON.stringify(provider.keySet),
      secrets: SECRET,
      certificate: key + cert,
    };
    const write = (name: string, text: string): void => writeFileSync(join(dir, name), text);
    const install = (issued: Issued): void => write('certificate', issued.key + issued.cert);
    for (const [name, text] of Object.entries(files)) write(name, text);
    provider.status = 503;
    const flags = [
      '--port=0 --shards=4 --rights-file=rights --jwks-file=keys --token-audience=bus --auth-secret-file=secrets',
      '--old-auth-secret-file=missing --tls-cert-file=certificate --tls-key-file=certificate',
      `--issuer=https://file.test --issuer=${provider.url} --token-audience=${AUDIENCE}`,
    ];
    const run = new Run(['start', '--json', ...flags.join(' ').split(' ')], {}, dir);
    runs.push(run);
    await run.until('ready line', () => run.out.includes('\n'));
    const { host, port } = JSON.parse(run.lines[0]);
    const headers = {
      authorization: `Bearer ${await issueToken(SECRET, 'prometheus', { audience: AUDIENCE, issuer: 'https://file.test', grant: { admin: 'read' } })}`,
    };
    // Like the probes of Kubernetes, this verifies no certificate.
    const get = (path: string) =>
      ask({ address: { host, port } }, { path, headers, rejectUnauthorized: false });
    const gauge = async (name: string): Promise<number> =>
      Number(new RegExp(`^flowbus_${name}{worker="0"} (.*)`, 'm').exec((await get('/metrics')).body)?.[1]);
    async function untilFailing(expected: string[]): Promise<void> {
      await until(`failing: ${expected}`, async () => {
        const lines = (await get('/metrics')).body.matchAll(/^flowbus_reload_failing{file="(\w+)".* 1$/gm);
        return String([...lines].map(([, file]) => file)) === String(expected);
      });
    }

    await until('a lifetime of one day', async () => (await gauge('certificate_lifetime_seconds')) === DAY);
    assert.ok(Math.abs((await gauge('certificate_expiry_time_seconds')) - Date.now() / 1000 - DAY) < 600);
    await until('the failed fetch', async () => (await gauge('key_fetch_failing')) === 1);
    provider.status = 200;
    await untilFailing([]);
    for (const name of Object.keys(files)) write(name, '{');
    await untilFailing(Object.keys(files));
    assert.equal((await get('/readyz')).status, 200);
    for (const [name, text] of Object.entries(files)) write(name, text);
    await untilFailing([]);

    install(authority.issue(undefined, -1));
    await until('the reason', async () => /certificate expired at/.test((await get('/readyz')).body));
    assert.equal((await get('/healthz')).status, 200);

    // The intermediate authority lasts two days.
    install(authority.issue(undefined, 90));
    await until(
      'the end of the chain',
      async () => (await gauge('certificate_lifetime_seconds')) === 2 * DAY,
    );
    await until('readiness', async () => (await get('/readyz')).status === 200);
    await until('a fetch that succeeds', async () => (await gauge('key_fetch_failing')) === 0);
  });
});
