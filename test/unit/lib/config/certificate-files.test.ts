import assert from 'node:assert/strict';
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { loadConfig } from '../../../../lib/config/index.js';
import type { FlowbusError } from '../../../../lib/errors.js';
import {
  type Certificate,
  certificateWatcher,
} from '../../../../shards/serving/security/certificate-files.js';
import { Authority, type Issued } from '../../../support/certificates.js';
import { tempDir } from '../../../support/temp-dir.js';

describe('the files of a certificate', () => {
  let authority: Authority;
  let first: Issued;
  let second: Issued;
  let certPath: string;
  let keyPath: string;
  let logged: string[];
  let adopted: Certificate[];
  const note = (_fields: object, message: string): void => void logged.push(message);
  const log = { info: () => {}, warn: note, error: note };

  before(() => {
    authority = new Authority();
    [first, second] = [authority.issue(), authority.issue()];
    const dir = tempDir('tls');
    [certPath, keyPath] = [join(dir, 'cert.pem'), join(dir, 'key.pem')];
  });
  beforeEach(() => {
    [logged, adopted] = [[], []];
  });

  /** Null stands for a missing file. */
  async function open(
    cert: string | Buffer,
    key: string | Buffer | null,
  ): Promise<{ check(): Promise<void> }> {
    writeFileSync(certPath, cert);
    if (key === null) rmSync(keyPath);
    else writeFileSync(keyPath, key);
    const watcher = certificateWatcher(certPath, keyPath, log, (certificate) => adopted.push(certificate));
    await watcher.start();
    watcher.stop();
    return watcher;
  }

  const pairOf = ({ cert, key }: { cert: string; key: string }): string[] => [cert, key];

  it('are read with their chain, however they were saved', async () => {
    const savings: ((text: string) => string | Buffer)[] = [
      (text) => text,
      (text) => `\ufeff${text.replaceAll('\n', '\r\n')}`,
      (text) => Buffer.from(`\ufeff${text}`, 'utf16le'),
      (text) => `Bag Attributes\n${text.replace(/^/gm, '  ')}`,
      (text) => text.replaceAll('-----\n-----', '----------').trim(),
    ];
    for (const save of savings) await open(save(first.cert), save(first.key));
    assert.deepEqual(adopted.map(pairOf), Array(savings.length).fill(pairOf(first)));
    assert.deepEqual(logged, []);
  });

  it('may be one file, and the key may have the older form of OpenSSL', async () => {
    const both = `${createPrivateKey(first.key).export({ type: 'sec1', format: 'pem' })}${first.cert}`;
    await open(both, both);
    assert.deepEqual(adopted.map(pairOf), [pairOf(first)]);
  });

  it('are refused at the start with the reason, and without the key', async () => {
    const locked = (type: 'pkcs8' | 'sec1') =>
      createPrivateKey(first.key).export({ type, format: 'pem', cipher: 'aes-128-cbc', passphrase: 'word' });
    const cases: [() => unknown, RegExp][] = [
      [() => open(first.cert, second.key), /cert.pem and .*key.pem cannot be used: the key does not belong/],
      [() => open(first.cert, locked('pkcs8')), /has a passphrase.*openssl pkey/],
      [() => open(first.cert, locked('sec1')), /has a passphrase/],
      [() => open(first.cert.slice(0, -100), first.key), /certificate 2 is incomplete/],
      [() => open(first.cert, first.key.slice(0, -60)), /the key is incomplete/],
      [() => open(first.key, first.cert), /--tls-cert-file .* no line "BEGIN CERTIFICATE"/],
      [() => open(new X509Certificate(first.cert).raw, first.key), /PEM certificates/],
      [() => open(first.cert, ''), /no line "BEGIN PRIVATE KEY"/],
      [() => open(first.cert, null), /key.pem: there is no such file/],
      [() => loadConfig({ flags: { tlsCertFile: certPath, tlsKeyFile: first.key } }), /not its contents/],
      [() => loadConfig({ flags: { tlsCertFile: certPath } }), /together with --tls-key-file/],
      [
        () => loadConfig({ env: { FLOWBUS_TLS_KEY_FILE: keyPath } }),
        /^FLOWBUS_TLS_KEY_FILE: .*--tls-cert-file/,
      ],
    ];
    for (const [attempt, reason] of cases)
      await assert.rejects(
        async () => attempt(),
        ({ code, message }: FlowbusError) => {
          assert.match(message, reason);
          assert.ok(!message.includes(first.key.split('\n')[1]));
          return code === 'BAD_CONFIG';
        },
      );
  });

  it('keep the last pair while a new one is incomplete, and log each state once', async () => {
    const watcher = await open(first.cert, first.key);
    const steps = [
      () => rmSync(certPath),
      () => writeFileSync(certPath, second.cert.slice(0, 200)),
      () => writeFileSync(certPath, second.cert),
    ];
    for (const step of steps) {
      step();
      for (let times = 0; times < 3; times++) await watcher.check();
    }
    assert.deepEqual([adopted.length, logged.length], [1, steps.length]);
    assert.match(logged[2], /does not belong .*; the old certificate and key stay in force$/);

    writeFileSync(keyPath, second.key);
    for (let times = 0; times < 2; times++) await watcher.check();
    assert.deepEqual(adopted.map(pairOf), [first, second].map(pairOf));
    assert.notEqual(adopted[0].ticketKeys, adopted[1].ticketKeys);
  });

  it('cause a warning if the certificate has expired', async () => {
    const { cert, key } = authority.issue('DNS:old.test', -1);
    await open(cert, key);
    assert.match(logged.join(), /the certificate for DNS:old.test expired on/);
  });
});
