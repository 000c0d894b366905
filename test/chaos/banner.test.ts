import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { endAll, MAIN, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';

describe('the banner of flowbus start', function () {
  this.timeout(60_000);
  const runs: Run[] = [];
  let dir: string;

  before(() => {
    dir = tempDir('banner');
    mkdirSync(join(dir, 'bin'));
    const program = `#!/bin/sh\nexec "${process.execPath}" "${MAIN}" "$@"\n`;
    writeFileSync(join(dir, 'bin', 'flowbus'), program, { mode: 0o755 });
    writeFileSync(join(dir, 'the secret'), 's'.repeat(40));
  });

  afterEach(() => endAll(runs.splice(0)));

  function run(args: readonly string[], cwd?: string, program?: string, env: NodeJS.ProcessEnv = {}): Run {
    const started = new Run(args, env, cwd, program);
    runs.push(started);
    return started;
  }

  /** Runs the line as a second terminal would: in another directory, with no other context. */
  function type(line: string, env: NodeJS.ProcessEnv = {}): Run {
    const PATH = `${join(dir, 'bin')}:${process.env.PATH}`;
    return run(['-c', line], tmpdir(), '/bin/sh', { PATH, ...env });
  }

  async function works(args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<Run> {
    const broker = run(['start', '--port=0', '--shards=1', '--log-level=warn', ...args], dir, undefined, env);
    await broker.until('banner', () => broker.out.includes('flowbus agents'));
    const [sub, pub, agents] = broker.lines.slice(-3);
    const listener = type(`${sub} --count 1`, env);
    await listener.until('subscription', () => listener.err.includes('subscribed'));
    const speaker = type(pub, env);
    assert.equal(await speaker.exit(), 0, speaker.err);
    assert.equal(await listener.exit(), 0, listener.err);
    assert.match(listener.out, /^demo\.hello {2}\S+ {2}\{"hi":1\}\n$/);
    const visitor = type(agents, env);
    assert.equal(await visitor.exit(), 0, visitor.err);
    return broker;
  }

  it('logs that it listens once the shards are ready, with their number', async () => {
    const broker = run(['start', '--port=0', '--shards=3', '--min-shards=2', '--json'], dir);
    await broker.until('log line', () => broker.err.includes('listening on'));
    const messages = broker.err
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line).msg as string);
    const ready = messages.filter((message) => /^shard \d is ready$/.test(message));
    assert.equal(ready.length, 2);
    assert.match(
      messages.at(-1) ?? '',
      /^listening on ws:\/\/127\.0\.0\.1:\d+ with 2 of 3 shards; the others start when needed$/,
    );
  });

  it('suggests commands that work', () => works([]));
  it('suggests commands that work with a secret file', () => works(['--auth-secret-file', 'the secret']));
  it('suggests commands that work with a secret in the environment', () =>
    works([], { FLOWBUS_AUTH_SECRET: 'e'.repeat(40) }));

  it('suggests commands that work with public keys alone', async () => {
    const { publicKey, privateKey } = generateKeyPairSync('ed25519');
    const SIGNING_KEY = join(dir, 'the key');
    writeFileSync(SIGNING_KEY, privateKey.export({ type: 'pkcs8', format: 'pem' }));
    writeFileSync(join(dir, 'keys.pem'), publicKey.export({ type: 'spki', format: 'pem' }));
    const args = ['--jwks-file=keys.pem', '--token-audience=bus', '--token-issuer=https://id.example'];
    const { out } = await works(args, { SIGNING_KEY });
    assert.match(out, /with the path of a private key in SIGNING_KEY:\n/);
  });
});
