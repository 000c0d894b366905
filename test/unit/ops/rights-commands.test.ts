import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { decodeJwt } from 'jose';
import { makeConfig } from '../../../lib/config/index.js';
import { Output } from '../../../ops/cli/output.js';
import { runCli } from '../../../ops/cli/program.js';
import { securityWarnings } from '../../../ops/cli/start.js';
import { tempDir } from '../../support/temp-dir.js';

const SECRET = 's'.repeat(32);
const RIGHTS = `
agents:
  "worker-*":
    publish: ["orders.**", "!orders.secret", "agent.\${agentId}.**"]
    subscribe: [task, "task.*.**", "!task.secret"]
    groups: ["ocr-*"]
    send: { agents: ["boss-*", "!boss-2"], capabilities: [ocr] }
    capabilities: [ocr]
    type: worker
    admin: ["orders.**"]
types:
  worker: { admin: read }
`;

describe('the commands for rights', () => {
  let secretFile: string;
  let rightsFile: string;
  before(() => {
    const dir = tempDir('rights');
    [secretFile, rightsFile] = [join(dir, 'secret'), join(dir, 'rights.yaml')];
    writeFileSync(secretFile, SECRET);
    writeFileSync(rightsFile, RIGHTS);
  });

  async function run(line: string, ...more: string[]): Promise<{ exit: number; out: string; err: string }> {
    const text = { out: '', err: '' };
    const stream = (name: 'out' | 'err') => ({ write: (part: string) => (text[name] += part) });
    const exit = await runCli([...line.split(' '), ...more], new Output(stream('out'), stream('err'), {}));
    return { exit, ...text };
  }

  const token = (line: string) => run(`token ${line}`, '--auth-secret-file', secretFile);
  const can = (line: string, ...more: string[]) => run(`can ${line}`, '--rights-file', rightsFile, ...more);

  describe('flowbus token', () => {
    const claimOf = async (line: string) => decodeJwt((await token(line)).out.trim()).flowbus;

    it('has a flag for every field of the claim', async () => {
      const flags = `--publish a.** --publish !a.b --subscribe t.* --group g --send-agent b-* --send-capability ocr --capability c --type w --admin a.** --admin _agent.a-* --rate 500/s`;
      assert.deepEqual(await claimOf(`w-7 ${flags}`), {
        publish: ['a.**', '!a.b'],
        subscribe: ['t.*'],
        groups: ['g'],
        send: { agents: ['b-*'], capabilities: ['ocr'] },
        capabilities: ['c'],
        type: 'w',
        admin: ['a.**', '_agent.a-*'],
        rate: 500,
      });
      assert.deepEqual(await claimOf('w-7 --admin'), { admin: true });
      assert.deepEqual(await claimOf('w-7 --admin read'), { admin: 'read' });
      assert.deepEqual(await claimOf('w-7 --admin false'), { admin: false });
      assert.equal(await claimOf('w-7 --rights-from-file'), undefined);
    });

    it('refuses a token without rights, and shows the commands for a worker and an asker', async () => {
      const { exit, out, err } = await token('w-7');
      assert.deepEqual([exit, out], [2, '']);
      assert.match(err, /"flowbus token w-7 --capability NAME".*"flowbus token w-7 --send-capability NAME"/);
    });

    it("reads a broker's file that needs the flags of its start", async () => {
      const config = join(tempDir('config'), 'bus.yaml');
      writeFileSync(config, 'replicas: 2\ntokenAudience: bus\n');
      const { out, err } = await run('token w --admin --config', config, '--auth-secret-file', secretFile);
      assert.equal(err, '');
      assert.equal(decodeJwt(out.trim()).aud, 'bus');
    });

    it('refuses a file that holds no usable private key, and does not print it', async () => {
      const pem = { type: 'pkcs8', format: 'pem' } as const;
      const { privateKey, publicKey } = generateKeyPairSync('ed25519');
      const path = join(tempDir('key'), 'signing.pem');
      for (const [contents, expected] of [
        [SECRET, 'it is no private key in PEM'],
        [publicKey.export({ type: 'spki', format: 'pem' }), 'it is no private key in PEM'],
        [
          privateKey.export({ ...pem, cipher: 'aes-128-cbc', passphrase: 'p' }),
          'it has a passphrase; remove that with `openssl pkey`',
        ],
        [
          generateKeyPairSync('ed448').privateKey.export(pem),
          'it must be Ed25519, P-256, P-384, P-521, or RSA with at least 2048 bits',
        ],
      ] as const) {
        writeFileSync(path, contents);
        const { exit, out, err } = await run('token w --admin --signing-key-file', path);
        assert.deepEqual([exit, out], [2, '']);
        assert.ok(
          err.startsWith(`flowbus: the signing key in ${path} cannot be used: ${expected} (BAD_CONFIG)`),
          err,
        );
      }
    });

    it('refuses rights that a broker would refuse', async () => {
      const many = Array.from({ length: 100 }, (_, i) => `--publish ${'x'.repeat(200)}.${i}`).join(' ');
      for (const [line, expected] of [
        ['w --publish a..b', /: --publish has the invalid pattern "a\.\.b"/],
        ['w --send-agent !', /: --send-agent has the invalid pattern/],
        ['w --group !', /: --group has the invalid pattern/],
        ['w --rate 5/min', /: --rate must be a number of messages a second/],
        ['w --admin read --admin a', /--admin read cannot be combined/],
        ['--publish a', /missing required argument 'agent'/],
        ['w --signing-key-file k', /cannot be used with option '--auth-secret-file/],
        [`w ${many}`, /the token would have \d+ characters, and a broker accepts 24576/],
      ] as const) {
        const { exit, out, err } = await token(line);
        assert.deepEqual([exit, out], [2, '']);
        assert.match(err, expected);
      }
    });
  });

  describe('flowbus can without a broker', () => {
    for (const [question, allowed, rules] of [
      ['publish orders.new', true, ['publish: orders.**']],
      ['publish orders.secret', false, ['publish: orders.**', 'publish: !orders.secret']],
      ['publish agent.worker-7.state', true, [`publish: agent.\${agentId}.**`]],
      ['publish agent.worker-8.state', false, []],
      ['subscribe task.a.*', true, ['subscribe: task.*.**']],
      ['subscribe task.*', false, ['subscribe: task.*.**', 'subscribe: !task.secret']],
      ['group ocr-1', true, ['groups: ocr-*']],
      ['group ocr-1 page.*', false, []],
      ['group pay task', false, []],
      ['send boss-1', true, ['send.agents: boss-*']],
      ['send boss-2', false, ['send.agents: boss-*', 'send.agents: !boss-2']],
      ['send _capability.ocr', true, ['send.capabilities: ocr']],
      ['publish _capability.pay', false, []],
      ['capability ocr', true, ['capabilities: ocr']],
      ['capability pay', false, []],
      ['type worker', true, ['type: worker']],
      ['type boss', false, ['type: worker']],
      ['admin', false, ['admin: read']],
      ['admin read', true, ['admin: read']],
      ['admin orders.*', true, ['admin: read', 'admin: orders.**']],
      ['admin *.new', false, ['admin: read', 'admin: orders.**']],
    ] as const)
      it(`answers ${allowed ? 'yes' : 'no'} to ${question}`, async () => {
        const { exit, out } = await can(`worker-7 ${question} --json`);
        const { reason, ...answer } = JSON.parse(out);
        const findings = [{ source: 'file', allows: allowed, rules }];
        assert.deepEqual([exit, answer], [allowed ? 0 : 1, { allowed, findings, token: 'unknown' }]);
        assert.equal(reason.startsWith('worker-7 may not '), !allowed);
      });

    it('names the source that refuses', async () => {
      const given = (await token('worker-7 --publish orders.old')).out;
      assert.equal(
        (await can('worker-7 publish orders.new', '--agent-token', given)).out,
        `no: worker-7 may not publish on orders.new. Its token permits orders.old. The missing right is publish.
  token        refuses (it has no rule for this)
  rights file  allows (publish: orders.**)\n`,
      );
    });

    it('says that the token is unknown, and that the file grants nothing', async () => {
      const { exit, out } = await can('guest publish news');
      assert.equal(exit, 1);
      assert.match(out, /^no: .*\n {2}token +unknown, .*\n {2}rights file +refuses .*\n.*--agent-token\n$/);
    });

    it('refuses a wrong question or token, and does not print the token', async () => {
      const other = (await token('other --publish a')).out.trim();
      for (const [line, expected] of [
        ['a fly x', /The action must be one of publish, /],
        ['a publish', /The action publish takes a topic: the topic is empty/],
        ['a publish a.*', /only patterns may/],
        ['a publish a b', /only a group has a pattern/],
        ['a.b admin', /The agent is not valid/],
        ['a publish _reply.n.1.x', /A reply needs no right/],
        ['a admin --url ws://127.0.0.1:1', /--url has no meaning for flowbus can without a broker/],
        ['a admin --agent-token hush.hush', /--agent-token: the token is malformed \(/],
        [`a admin --agent-token ${other}`, /--agent-token: the token was made for another agent \(/],
      ] as const) {
        const { exit, out, err } = await can(line);
        assert.deepEqual([exit, out], [2, ''], line);
        assert.match(err, expected);
      }
    });
  });

  it('warns at the start of settings that leave more open than they seem to', () => {
    const warned = (config: Parameters<typeof makeConfig>[0]) =>
      securityWarnings(makeConfig(config)).map(({ setting }) => setting);
    assert.deepEqual(warned({}), []);
    assert.deepEqual(warned({ authSecret: SECRET, rightsFile }), []);
    assert.deepEqual(warned({ rightsFile }), ['rightsFile']);
  });
});
