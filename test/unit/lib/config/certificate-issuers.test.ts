/** Certificates in the files and folders that cert-manager and the clients of Let's Encrypt make. */
import assert from 'node:assert/strict';
import { createPrivateKey, generateKeyPairSync, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { connect, createServer } from 'node:tls';
import { trustIn } from '../../../../lib/client/transport/trust.js';
import {
  type Certificate,
  certificateWatcher,
} from '../../../../shards/serving/security/certificate-files.js';
import { tempDir } from '../../../support/temp-dir.js';
import { AS_AUTHORITY, certify, newHolder, pemOf, x509 } from '../../../support/x509.js';

/** `openssl ecparam -genkey` names the curve before the key. */
const P256 = '-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n';
const KEYS = {
  pkcs1: () => pemOf(generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey, 'pkcs1'),
  sec1: () => pemOf(newHolder('', 'P-384').key, 'sec1'),
  withParameters: () => P256 + pemOf(newHolder('').key, 'sec1'),
  pkcs8: () => pemOf(newHolder('').key),
  ed25519: () => pemOf(generateKeyPairSync('ed25519').privateKey),
};

describe('the certificates of common issuers', function () {
  this.timeout(60_000);
  let dir: string;
  let adopted: Certificate[];
  let problems: string[];
  const at = (name: string): string => join(dir, name);
  const [root, middle] = [newHolder('root'), newHolder('middle')];
  const [ca, intermediate] = [root, middle].map((holder) => certify(holder, root, 30, AS_AUTHORITY));

  before(() => {
    dir = tempDir('issuers');
  });
  beforeEach(() => {
    [adopted, problems] = [[], []];
  });

  /** Like a short-lived certificate of Let's Encrypt: six days, an empty subject, and only an IP address. */
  function issue(form: keyof typeof KEYS): { key: string; leaf: string; chain: string } {
    const key = KEYS[form]();
    writeFileSync(at('leaf.key'), key);
    const leaf = certify({ name: '', key: createPrivateKey(key) }, middle, 6, [
      new x509.BasicConstraintsExtension(false),
      new x509.SubjectAlternativeNameExtension([{ type: 'ip', value: '127.0.0.1' }], true),
      new x509.AuthorityInfoAccessExtension({ caIssuers: 'http://ca.test/' }),
    ]);
    return { key, leaf, chain: leaf + intermediate };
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
