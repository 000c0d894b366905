import assert from 'node:assert/strict';
import { mkdirSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { authSecretsOf, loadConfig, SecretFiles, type Secrets } from '../../../../lib/config/index.js';
import { tempDir } from '../../../support/temp-dir.js';

const [ONE, TWO, THREE] = ['1', '2', '3'].map((digit) => digit.repeat(40));

describe('secret files', () => {
  let dir: string;
  let secret: string;
  let former: string;
  /** The secrets that the node currently accepts. */
  let accepted: string[];
  let lines: string[];
  let files: SecretFiles;

  beforeEach(() => {
    dir = tempDir('secrets');
    [secret, former] = [join(dir, 'secret'), join(dir, 'secret.old')];
    writeFileSync(secret, ONE);
    const config = loadConfig({ flags: { authSecretFile: secret, oldAuthSecretFile: former } });
    accepted = authSecretsOf(config);
    lines = [];
    const keep = (_: object, line: string) => lines.push(line);
    const onChange = (secrets: Secrets) => {
      accepted = authSecretsOf(secrets);
    };
    files = new SecretFiles(
      { authSecret: secret, oldAuthSecret: former },
      config,
      { info: keep, warn: keep },
      onChange,
    );
  });

  it('are read again, however they are replaced', async () => {
    assert.deepEqual(accepted, [ONE]);
    renameSync(secret, former);
    writeFileSync(secret, TWO);
    await files.check(0);
    assert.deepEqual(accepted, [TWO, ONE]);
    writeFileSync(join(dir, 'new'), THREE);
    renameSync(join(dir, 'new'), secret);
    await files.check(1);
    assert.deepEqual(accepted, [THREE, ONE]);
    // Kubernetes links the file into a directory that is itself a link.
    for (const [version, text] of [
      ['v1', ONE],
      ['v2', TWO],
    ]) {
      mkdirSync(join(dir, version));
      writeFileSync(join(dir, version, 'secret'), text);
      symlinkSync(version, join(dir, 'next'));
      renameSync(join(dir, 'next'), join(dir, 'data'));
      rmSync(secret);
      symlinkSync('data/secret', secret);
      await files.check(2);
      assert.equal(accepted[0], text);
    }
  });

  it('may come from Windows', async () => {
    for (const bytes of [Buffer.from(`\uFEFF${TWO}\r\n`), Buffer.from(`\uFEFF${TWO}\r\n`, 'utf16le')]) {
      writeFileSync(secret, bytes);
      await files.check(0);
      assert.equal(accepted[0], TWO);
    }
  });

  it('may be empty, missing or damaged for a moment', async () => {
    for (const spoil of [
      () => writeFileSync(secret, ''),
      () => rmSync(secret),
      () => writeFileSync(secret, 'short'),
    ]) {
      lines = [];
      spoil();
      for (const now of [0, 1000, 1_000_000]) await files.check(now);
      assert.deepEqual(accepted, [ONE]);
      assert.equal(lines.filter((line) => line.endsWith('the last one stays in force')).length, 1);
      writeFileSync(secret, ONE);
      await files.check(1_000_001);
      assert.equal(lines.at(-1), `${secret} holds a secret now`);
    }
  });

  it('expire an old secret after its file has been missing for a minute', async () => {
    writeFileSync(former, TWO);
    await files.check(0);
    rmSync(former);
    await files.check(1000);
    await files.check(60_999);
    assert.deepEqual(accepted, [ONE, TWO]);
    assert.equal(lines.at(-1), `${former} holds no secret: the old one is accepted for one more minute`);
    await files.check(61_000);
    assert.deepEqual(accepted, [ONE]);
    assert.equal(lines.at(-1), 'old secrets are no longer accepted: oldAuthSecret');
  });
});
