import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { appendFileSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { newAuthority, newCertificate } from '../../../../ops/deploy/certificates.js';
import { dropHost } from '../../../../ops/deploy/cluster-file.js';
import { Folder } from '../../../../ops/deploy/folder.js';
import { digestOf, type Facts } from '../../../../ops/deploy/on-host.js';
import {
  checkFit,
  clusterIdOf,
  describePlan,
  planFor,
  portsOf,
  secretFilesOf,
} from '../../../../ops/deploy/plan.js';
import { Release } from '../../../../ops/deploy/release.js';
import { Command, Run } from '../../../integration/cli/run.js';
import { tempDir } from '../../../support/temp-dir.js';

const PORTS = [8081, 9081];
const FRESH: Facts = {
  nodeProgram: '/usr/bin/node',
  platform: { os: 'linux', cpu: 'x64' },
  missingPrograms: [],
  deployed: null,
  hasData: false,
  releases: [],
  files: {},
  service: 'stopped',
  busyPorts: [],
  unknownHosts: [],
};

describe('The folder of flowbus deploy', () => {
  let folder: Folder;
  const at = (name: string): string => join(folder.path, name);
  function edit(from: string | RegExp, to: string): Folder {
    writeFileSync(at('cluster.yaml'), readFileSync(at('cluster.yaml'), 'utf8').replace(from, to));
    return new Folder(folder.path);
  }

  beforeEach(async () => {
    folder = await Folder.create(join(tempDir('deploy'), "it's $HOME"), [
      'bus-1',
      'ops@bus-2.example',
      '10.0.0.3',
    ]);
  });

  it('keeps its secrets from other users, and out of git', () => {
    assert.equal(statSync(at('secrets')).mode & 0o077, 0);
    for (const name of readdirSync(at('secrets')))
      assert.equal(statSync(at(`secrets/${name}`)).mode & 0o077, 0);
    const git = (...words: string[]): string =>
      execFileSync('git', words, { cwd: folder.path, stdio: 'pipe' }).toString();
    git('init');
    for (const name of ['bus-1.key', 'privkey.pem']) writeFileSync(at(name), '');
    assert.equal(git('ls-files', '--others', '--exclude-standard'), '.gitignore\nca.pem\ncluster.yaml\n');
    assert.doesNotMatch(folder.read('ca.pem'), /PRIVATE/);
  });

  it('gives each host a certificate of its authority, for its name or its address', () => {
    const authority = new X509Certificate(folder.read('ca.pem'));
    const certificates = folder.file.hosts.map(
      (host) => new X509Certificate(secretFilesOf(folder, host)['tls.pem']!),
    );
    assert.ok(certificates.every((one) => one.checkIssued(authority) && one.verify(authority.publicKey)));
    assert.deepEqual(
      certificates.map(({ subjectAltName }) => subjectAltName),
      ['DNS:bus-1', 'DNS:bus-2.example', 'IP Address:10.0.0.3'],
    );
  });

  it('has an environment that a shell reads, whatever the path is', () => {
    const printed = execFileSync('sh', ['-c', '. ./env; echo "$FLOWBUS_CA_FILE $FLOWBUS_URL"'], {
      cwd: folder.path,
    });
    assert.equal(
      `${printed}`,
      `${at('ca.pem')} wss://bus-1:8081,wss://bus-2.example:8081,wss://10.0.0.3:8081\n`,
    );
  });

  it('is not made for a host that could be shell code or an option, nor over another', async () => {
    for (const hosts of [['a;reboot'], ['-oProxyCommand=x@a'], ['$(id)@a'], ['a', 'b@A'], ['10.0.0.300']])
      await assert.rejects(Folder.create(at('other'), hosts), { code: 'BAD_OPTION' }, hosts.join());
    await assert.rejects(Folder.create(folder.path, ['a']), /is not empty/);
    await assert.rejects(Folder.create(at('ca.pem'), ['a']), { code: 'BAD_OPTION' });
  });

  it('names each mistake of cluster.yaml with its line, before it asks any host', async () => {
    const lines = [
      'id: c1',
      'hosts:',
      '  a: { zome: x }',
      '  b c:',
      '  d: { ssh: -oX }',
      'settings:',
      '  shard: 2',
      '  replicas: 7',
      '  dataDir: /x',
      '  host: 10.0.0.1',
      '  logFormat: pretty',
      '  adminNeedsClaim: true',
    ];
    writeFileSync(at('cluster.yaml'), `\ufeff${lines.join('\r\n')}`);
    const command = new Command(['deploy', 'apply', '--dir', folder.path], null);
    assert.equal(await command.exit(), 2);
    const mistakes = [
      /3: "zome" .* zone\?/,
      /4: "b c" must be a host name/,
      /5: ssh must/,
      /7: "shard" .* shards\?/,
      /8: replicas must/,
      /9: remove dataDir/,
      /10: host must/,
      /11: remove logFormat/,
      /12: "adminNeedsClaim" .* remove it/,
    ];
    assert.equal(command.err.trim().split('\n').length, mistakes.length, command.err);
    for (const { source } of mistakes) assert.match(command.err, new RegExp(`cluster.yaml line ${source}`));
  });

  it('takes the port of the mesh from that for agents', () => {
    assert.deepEqual(portsOf(edit('settings:', 'settings:\n  port: 7000')), [7000, 8000]);
  });

  for (const [line, mistake] of [
    ['archiveAge: 1s', /archiveAge.* taskAge$/],
    ['taskAge: 86400', /taskAge needs a unit/],
    ['rightsFile: ~/rights.yaml', /rightsFile begins with "~"/],
    ['mailboxMessages: 10.000', /.*a dot before three digits/],
    ['issuer: https://login.example.com', /issuer.* tokenAudience$/],
    ['mailboxSize: 1MiB', /mailboxSize .* below maxMessage/],
    ['port: 0', /port must be 1024/],
    ['port: 443', /port must be 1024/],
    ['port: 65000', /port .* set meshPort/],
    ['meshPort: 8081', /meshPort must differ/],
  ] as const)
    it(`refuses the setting "${line}" with its line`, () => {
      const number = folder.read('cluster.yaml').split('\n').indexOf('settings:') + 2;
      const message = new RegExp(`^[^\n]* line ${number}: ${mistake.source}[^\n]*$`);
      assert.throws(() => edit('settings:', `settings:\n  ${line}`), { code: 'BAD_CONFIG', message });
    });

  it('refuses a host that leads to the machine of another', () => {
    const deployed = { cluster: folder.file.id, ports: PORTS, settings: { node: 'bus-7' } };
    const check = (hasData: boolean) =>
      checkFit(folder, folder.file.hosts[0], { ...FRESH, hasData, deployed }, PORTS);
    check(false);
    assert.throws(() => check(true), /machine of the node bus-7/);
    assert.throws(
      () => edit(/^ {2}bus-1:.*/m, '  bus-1: { ssh: ops@bus-2.example }'),
      /line \d+: .*same ssh as bus-1/,
    );
  });

  it("takes a user's certificate only if it fits its host, its key and ca.pem", async () => {
    const authority = await newAuthority('own');
    for (const host of ['bus-1', 'other'])
      writeFileSync(at(`${host}.pem`), await newCertificate(authority, host));
    const tlsWith = (cert: string, key: string) => {
      const edited = edit(/^ {2}bus-1:.*/m, `  bus-1: { cert: ${cert}.pem, key: ${key}.pem }`);
      return secretFilesOf(edited, edited.file.hosts[0])['tls.pem']!;
    };
    assert.throws(() => tlsWith('bus-1', 'bus-1'), /no authority in ca.pem/);
    appendFileSync(at('ca.pem'), `${new X509Certificate(authority)}`.replaceAll('\n', '\r\n'));
    writeFileSync(at('bare.pem'), `${new X509Certificate(folder.read('bus-1.pem'))}`);
    assert.throws(() => tlsWith('bare', 'other'), /must be a pair/);
    assert.match(new X509Certificate(tlsWith('bus-1', 'bus-1')).issuer, /own/);
    assert.throws(() => tlsWith('other', 'other'), /is not for bus-1/);
    assert.throws(() => tlsWith('missing', 'other'), /no such file/);
  });

  for (const setting of ['rightsFile', 'jwksFile'])
    it(`refuses a broken ${setting} before it asks any host, whatever token the shell names`, async () => {
      writeFileSync(at('broken'), 'agnets: {}');
      edit('settings:', `settings:\n  ${setting}: broken\n  tokenAudience: bus`);
      const command = new Run(['deploy', 'apply', '--dir', folder.path], {
        PATH: '/nowhere',
        FLOWBUS_TOKEN_FILE: '/moved',
      });
      assert.equal(await command.exit(), 2, command.err);
      assert.match(command.err, /broken.*BAD_CONFIG/);
    });

  it('refuses a host whose secret it does not know, but not one that missed a rotation', () => {
    const first = folder.secret('auth-secret');
    const deployed = { cluster: folder.file.id, ports: PORTS };
    const check = (secret: string): void =>
      checkFit(
        folder,
        folder.file.hosts[0],
        { ...FRESH, deployed, files: { 'auth-secret': digestOf(secret) } },
        PORTS,
      );
    assert.throws(() => check('newer'), /another auth-secret/);
    writeFileSync(at('secrets/auth-secret'), first.trim());
    check(first);
    folder.changeSecret('auth-secret');
    check(first);
  });

  it('changes a secret only once until its old one is dropped', () => {
    const first = folder.findSecret('auth-secret');
    assert.deepEqual([folder.changeSecret('auth-secret'), folder.changeSecret('auth-secret')], [true, false]);
    assert.equal(folder.findSecret('old-auth-secret'), first);
    folder.dropOld('auth-secret');
    assert.equal(folder.changeSecret('auth-secret'), true);
  });

  it('keeps its comments when a host leaves', () => {
    dropHost(at('cluster.yaml'), folder.file.hosts[2]);
    assert.deepEqual(new Folder(folder.path).file.hosts, folder.file.hosts.slice(0, 2));
    assert.match(folder.read('cluster.yaml'), /^# Settings of/m);
  });

  it('restarts a node for a setting or a zone, but not for a new host or a new secret', () => {
    const release = new Release();
    const planOf = (from: Folder, facts: Facts) => planFor(from, release, from.file.hosts[0], facts, PORTS);
    const { action, files, start } = planOf(folder, FRESH);
    const written = Object.entries({ ...files, 'flowbus.yaml': start.settings });
    const running: Facts = {
      ...FRESH,
      service: 'ready',
      deployed: start.deployed,
      releases: [release.name],
      files: Object.fromEntries(written.map(([name, text]) => [name, digestOf(text!)])),
    };
    const changeFor = (edited: Folder, facts = running): string[] => {
      const plan = planOf(edited, facts);
      return [plan.action, ...Object.keys(plan.files)];
    };
    assert.equal(action, 'start');
    assert.deepEqual(changeFor(folder), ['none']);
    folder.changeSecret('mesh-secret');
    const secrets = ['old-mesh-secret', 'mesh-secret'];
    assert.deepEqual(changeFor(edit('  10.0.0.3: {}', '  10.0.0.3:\n  bus-4:')), [
      'none',
      ...secrets,
      'flowbus.yaml',
    ]);
    const zoned = edit(/^ {2}bus-1:.*/m, '  bus-1: { zone: a }');
    assert.deepEqual(changeFor(zoned), ['restart', ...secrets]);
    assert.deepEqual(changeFor(zoned, { ...running, service: 'unready' }), ['start', ...secrets]);
    const slow = planOf(edit('replicas: 2', 'replicas: 1\n  drainTimeout: 1min'), running);
    assert.match(
      describePlan(slow),
      /restart with replicas 2 -> 1, zone unset -> a, drainTimeout unset -> 1min$/,
    );
    assert.match(slow.start.unit, /^TimeoutStopSec=80$/m);
  });

  it('refuses a host of another cluster, other ports, and a Node.js that the service cannot run', () => {
    const check = (facts: Partial<Facts>) => () =>
      checkFit(folder, folder.file.hosts[0], { ...FRESH, ...facts }, PORTS);
    const ours = { cluster: folder.file.id, ports: PORTS, digest: 'x' };
    check({ hasData: true, deployed: ours })();
    assert.throws(check({ hasData: true, deployed: { ...ours, cluster: 'other' } }), /another cluster/);
    assert.throws(check({ deployed: { ...ours, ports: [1, 2] } }), /runs on the ports 1 and 2/);
    assert.throws(check({ nodeProgram: '/home/ops/.nvm/node' }), /a service cannot use/);
  });

  it('takes a zone that is a number, as it is written', () => {
    assert.equal(edit('bus-1: {}', 'bus-1: { zone: 01 }').file.hosts[0].zone, '01');
  });

  it('lets a host have the node of another, but no two the same', () => {
    assert.equal(edit('bus-1: {}', 'bus-1: { node: old }').file.hosts[0].node, 'old');
    assert.throws(() => edit('10.0.0.3: {}', '10.0.0.3: { node: old }'), /has the node old/);
  });

  it('starts Node.js by a path that outlasts its updates', () => {
    const release = new Release();
    const programFor = (nodeProgram: string, nodeLink?: string): string => {
      const facts = { ...FRESH, nodeProgram, nodeLink };
      return /^ExecStart=(\S+)/m.exec(
        planFor(folder, release, folder.file.hosts[0], facts, PORTS).start.unit,
      )![1];
    };
    assert.equal(programFor('/opt/node-22.1/bin/node', '/usr/local/bin/node'), '/usr/local/bin/node');
    assert.equal(programFor('/snap/node/10653/bin/node'), '/snap/node/current/bin/node');
    assert.equal(programFor('/usr/bin/node', '/home/ops/bin/node'), '/usr/bin/node');
  });

  it('gives an empty host the id of the last restore, and refuses hosts of different restores', () => {
    const restored = { ...FRESH, hasData: true, clusterId: 'x' };
    assert.equal(clusterIdOf(folder.file.hosts, [FRESH, restored, restored]), 'x');
    assert.throws(
      () => clusterIdOf(folder.file.hosts, [{ ...FRESH, hasData: true }, restored, FRESH]),
      /no restore on bus-1, and from the restore x on bus-2/,
    );
  });

  it('refuses a host that lacks a program, or cannot resolve another host', () => {
    const check = (facts: Partial<Facts>) => () =>
      checkFit(folder, folder.file.hosts[0], { ...FRESH, ...facts }, PORTS);
    assert.throws(check({ missingPrograms: ['systemctl'] }), /bus-1 lacks systemctl/);
    assert.throws(check({ unknownHosts: ['bus-2.example'] }), /bus-1 cannot resolve bus-2\.example/);
  });

  it('takes a lost host back only without its data, whatever secrets it has', () => {
    const [host] = folder.file.hosts;
    const facts = {
      ...FRESH,
      deployed: { cluster: folder.file.id, ports: PORTS },
      files: { 'auth-secret': 'old' },
    };
    folder.setLost(host, true);
    assert.throws(() => checkFit(folder, host, { ...facts, hasData: true }, PORTS), /declared lost/);
    checkFit(folder, host, facts, PORTS);
  });
});
