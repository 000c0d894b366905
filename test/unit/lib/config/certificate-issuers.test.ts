/** Certificates in the files and folders that cert-manager and the clients of Let's Encrypt make. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { connect, createServer } from 'node:tls';
import { trustIn } from '../../../../lib/client/transport/trust.js';
import { type Certificate, certificateWatcher } from '../../../../shards/security/certificate-files.js';
import { tempDir } from '../../../support/temp-dir.js';

const KEYS = {
  pkcs1: 'genrsa -traditional 2048',
  sec1: 'ecparam -name secp384r1 -genkey -noout',
  withParameters: 'ecparam -name prime256v1 -genkey',
  pkcs8: 'genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256',
  ed25519: 'genpkey -algorithm ed25519',
};

describe('the certificates of common issuers', function () {
  this.timeout(60_000);
  let dir: string;
  let ca: string;
  let adopted: Certificate[];
  let problems: string[];
  const at = (name: string): string => join(dir, name);
  const openssl = (words: string): string =>
    execFileSync('openssl', words.split(' '), { cwd: dir, stdio: 'pipe', encoding: 'utf8' });

  before(() => {
    dir = tempDir('issuers');
    const authority = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30';
    openssl(`${authority} -subj /CN=root -keyout root.key -out root.pem`);
    openssl(`${authority} -subj /CN=middle -CA root.pem -CAkey root.key -keyout middle.key -out middle.pem`);
    ca = readFileSync(at('root.pem'), 'utf8');
  });
  beforeEach(() => {
    [adopted, problems] = [[], []];
  });

  /** Like a short-lived certificate of Let's Encrypt: six days, an empty subject, and only an IP address. */
  function issue(form: keyof typeof KEYS): { key: string; leaf: string; chain: string } {
    const key = openssl(KEYS[form]);
    writeFileSync(at('leaf.key'), key);
    const extensions = [
      'basicConstraints=CA:FALSE',
      'subjectAltName=critical,IP:127.0.0.1',
      'authorityInfoAccess=caIssuers;URI:http://ca.test/',
    ].join(' -addext ');
    const signer = '-CA middle.pem -CAkey middle.key';
    const leaf = openssl(`req -x509 -key leaf.key -subj / -days 6 ${signer} -addext ${extensions}`);
    return { key, leaf, chain: leaf + readFileSync(at('middle.pem')) };
  }

  /** Returns a function that lets the watcher see a change. */
  async function watch(cert: string, key: string): Promise<() => Promise<void>> {
    const note = (_fields: object, message: string): void => void problems.push(message);
    const log = { info: () => {}, warn: note, error: note };
    const watcher = certificateWatcher(at(cert), at(key), log, (certificate) => adopted.push(certificate));
    await watcher.start();
    watcher.stop();
    return () => watcher.check().then(() => watcher.check());
  }

  /** Checks that a client verifies the last adopted pair, and gets `leaf`. */
  async function assertServes(leaf: string): Promise<void> {
    const { cert, key } = adopted.at(-1)!;
    const server = createServer({ cert, key }, (socket) => socket.on('error', () => {}).end());
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const { port } = server.address() as AddressInfo;
    const client = connect({ host: '127.0.0.1', port, secureContext: trustIn(ca) });
    try {
      await once(client, 'secureConnect');
      assert.equal(client.getPeerCertificate().fingerprint, new X509Certificate(leaf).fingerprint);
    } finally {
      client.destroy();
      server.close();
    }
  }

  function relink(target: string, name: string): void {
    symlinkSync(target, at('new-link'));
    renameSync(at('new-link'), at(name));
  }

  it("follow cert-manager's mounted Secret through renewals, with each form of key", async () => {
    const checks: (() => Promise<void>)[] = [];
    let former: string | undefined;
    for (const form of ['pkcs1', 'sec1', 'pkcs8', 'ed25519'] as const) {
      const { key, leaf, chain } = issue(form);
      const files = { 'tls.crt': chain, 'tls.key': key, 'tls-combined.pem': `${key}\n${chain}` };
      mkdirSync(at(`..${form}`));
      for (const [name, text] of Object.entries(files)) writeFileSync(at(`..${form}/${name}`), text);
      relink(`..${form}`, '..data');
      if (former === undefined) {
        for (const name of Object.keys(files)) symlinkSync(`..data/${name}`, at(name));
        checks.push(await watch('tls.crt', 'tls.key'), await watch('tls-combined.pem', 'tls-combined.pem'));
      } else rmSync(at(former), { recursive: true });
      former = `..${form}`;
      for (const check of checks) await check();
      assert.deepEqual([adopted.at(-2)!.cert, adopted.at(-1)!.cert], [chain, chain]);
      await assertServes(leaf);
    }
    assert.deepEqual(problems, []);
  });

  it("follow certbot's links, which change one after the other", async () => {
    const issued = [issue('pkcs8'), issue('withParameters')];
    for (const folder of ['live', 'archive']) mkdirSync(at(folder));
    for (const [index, { key, chain }] of issued.entries()) {
      writeFileSync(at(`archive/privkey${index + 1}.pem`), key);
      writeFileSync(at(`archive/fullchain${index + 1}.pem`), chain);
    }
    const link = (name: string, version: number) =>
      relink(`../archive/${name}${version}.pem`, `live/${name}.pem`);
    link('privkey', 1);
    link('fullchain', 1);
    const check = await watch('live/fullchain.pem', 'live/privkey.pem');
    assert.deepEqual(problems, []);
    link('privkey', 2);
    await check();
    await assertServes(issued[0].leaf);
    link('fullchain', 2);
    await check();
    await assertServes(issued[1].leaf);
    const [{ start, end }] = adopted[1].validities;
    assert.equal(end - start, 6 * 86_400_000);
  });

  it('cause a warning if cert.pem is given in place of fullchain.pem', async () => {
    const { leaf } = issue('pkcs8');
    writeFileSync(at('cert.pem'), leaf);
    await watch('cert.pem', 'leaf.key');
    assert.match(problems.join(), /IP Address:127.0.0.1 has no chain.*fullchain.pem/);
    await assert.rejects(assertServes(leaf), { code: 'UNABLE_TO_GET_ISSUER_CERT_LOCALLY' });
  });
});
