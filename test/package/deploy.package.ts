/** The life of a cluster, as its operator leads it with `flowbus deploy` from the packed archive. Each test builds on the last. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Release } from '../../ops/deploy/release.js';
import type { Run } from '../integration/cli/run.js';
import { until } from '../support/until.js';
import { envOfDesk, installPacked } from './desk.js';
import { canMakeMachines, Machines } from './machines.js';
import { Project, ROOT } from './project.js';

describe('A release of flowbus deploy', () => {
  it("has the native libraries of the host's processor, and of no other", async () => {
    const cpu = process.arch === 'arm64' ? 'x64' : 'arm64';
    const input = Buffer.from(await new Release().archiveFor({ os: 'linux', cpu }), 'base64');
    const libraries = execFileSync('sh', ['-c', "tar -tzf - | grep '[.]node$'"], { input, encoding: 'utf8' });
    assert.ok(libraries.includes(`musl_${cpu}/koffi.node`), libraries);
    assert.ok(!libraries.includes(process.arch), libraries);
  }).timeout(600_000);
});

describe('flowbus deploy', function () {
  this.timeout(600_000);
  this.bail(true);
  let project: Project;
  let machines: Machines;
  let env: NodeJS.ProcessEnv;
  let load: Run | undefined;
  let printed = '';

  const start = (line: string): Run => machines.run('desk', `cd ${project.path}; ${line}`, env);
  async function desk(line: string, exit = 0): Promise<string> {
    const run = start(line);
    assert.equal(await run.ended, exit, `${line}\n${run.out}${run.err}`);
    printed += run.out + run.err;
    return run.out + run.err;
  }
  const read = (file: string): string => readFileSync(join(project.path, file), 'utf8');
  const edit = (file: string, from: string | RegExp, to: string): void =>
    writeFileSync(join(project.path, file), read(file).replace(from, to));
  const editCluster = (from: string | RegExp, to: string): void =>
    edit('flowbus-cluster/cluster.yaml', from, to);
  const operate = (line: string, exit = 0): Promise<string> => desk(`. flowbus-cluster/env; ${line}`, exit);
  async function nodes(field: 'node' | 'incarnation' | 'version' | 'mailboxes'): Promise<unknown[]> {
    const lines = (await operate('flowbus cluster --json 2>/dev/null')).trim().split('\n');
    const alive = lines.map((line) => JSON.parse(line)).filter(({ state }) => state === 'alive');
    return alive.sort((a, b) => a.node.localeCompare(b.node)).map((row) => row[field]);
  }

  const startLoad = (): void => {
    load = start(`. flowbus-cluster/env; exec node ${ROOT}dist/test/package/deploy-load.js`);
  };
  async function endLoad(): Promise<void> {
    load!.child.stdin!.end();
    await load!.ended;
    load = undefined;
  }
  const WEB_TOKEN = "flowbus token web --send-capability 'ledger-*' > web.token";
  const LEDGER = `node ${ROOT}dist/test/package/deploy-ledger.js`;
  /** How many tasks of the ledger were confirmed before the backup began, and how many in all. */
  const ledger = { before: 0, all: 0 };
  async function checkLedger(folder = 'flowbus-cluster'): Promise<void> {
    const said = await desk(`. ${folder}/env; ${LEDGER} check ${ledger.all}`);
    // One task was confirmed after the other. So a backup of one moment has no gap, whichever nodes they are on.
    assert.match(said, /^\++-+$/m);
    assert.ok(said.indexOf('-') >= ledger.before, `${ledger.before} were confirmed: ${said}`);
  }
  const wipe = (host: string): string =>
    machines.shell(host, '/usr/local/bin/systemctl stop; rm -rf /var/lib/flowbus /etc/flowbus');

  before(async function () {
    if (!canMakeMachines()) this.skip();
    project = new Project();
    machines = new Machines();
    installPacked(project, ROOT);
    const loggingSsh = `#!/bin/sh\necho "$@" >>${project.path}/ssh.log\nexec /usr/bin/ssh "$@"\n`;
    writeFileSync(join(project.path, 'node_modules/.bin/ssh'), loggingSsh, { mode: 0o755 });
    env = envOfDesk(project, machines);
    await machines.start();
    for (const n of [1, 2, 3, 4, 5]) await machines.add(n);
  });
  afterEach(async function () {
    if (load === undefined || this.currentTest?.isFailed()) return;
    const { length } = load.lines;
    await until('more tasks', () => load!.lines.length > length + 8);
    assert.deepEqual(
      load.lines.filter((line) => line !== 'done'),
      [],
    );
  });
  after(async () => {
    if (machines === undefined) return;
    await machines.stop();
    // Removing all these releases can take longer than the suite's own clean-up may.
    rmSync(machines.dir, { recursive: true });
    await project.remove();
  });

  it('names each unfit host, and changes none', async () => {
    await desk('flowbus deploy init bus-1 bus-2 bus-3 bus-4 bus-5 bus-6 --dir unfit');
    edit('unfit/cluster.yaml', /^ {2}bus-6:/m, '  10.77.0.6:');
    machines.shell('bus-2', 'mv /etc/sudoers.d/admin /root/');
    machines.shell('bus-4', 'mkdir /var/lib/flowbus; touch /var/lib/flowbus/lock');
    const squatter = machines.run(
      'bus-3',
      `exec node -e "net.createServer().listen(9081, () => console.log('up')); process.stdin.resume().on('end', process.exit)"`,
    );
    await squatter.until('its port', () => squatter.out.includes('up'));
    const said = await desk('flowbus deploy apply --dir unfit', 1);
    assert.match(said, /bus-2 allows no sudo .*\(HOST_UNFIT\)/);
    assert.match(said, /bus-3 has another program on port 9081 \(PORT_IN_USE\)/);
    assert.match(said, /bus-4 belongs to another cluster \(HOST_TAKEN\)/);
    assert.match(said, /bus-5 cannot be reached: .*Host key verification failed \(HOST_UNREACHABLE\)/);
    assert.doesNotMatch(said, /bus-5 --lost/);
    assert.match(said, /10\.77\.0\.6 cannot be reached/);
    assert.equal(machines.shell('bus-1', 'ls /opt'), '');
    squatter.child.stdin!.end();
    await squatter.ended;
    machines.shell('bus-2', 'mv /root/admin /etc/sudoers.d/');
    machines.shell('bus-4', 'rm -r /var/lib/flowbus');
  });

  it('names a host without Node.js', async () => {
    const everywhere = (command: string): string =>
      machines.shell(
        'bus-1',
        `for node in $(realpath -eq /usr/local/bin/node /usr/bin/node | uniq); do ${command} $node; done`,
      );
    await desk('flowbus deploy init bus-1 --dir bare');
    everywhere('mount --bind /dev/null');
    assert.match(await desk('flowbus deploy apply --dir bare', 1), /bus-1 has no Node.js/);
    everywhere('umount');
  });

  it('starts three nodes with TLS and tokens by the commands of the guide', async () => {
    const guide = readFileSync(join(ROOT, 'docs/guides/deploy.md'), 'utf8');
    const [init, apply, check] = /```sh\n(.*?)\n```/s.exec(guide)![1].split('\n');
    await desk(init);
    editCluster('settings:', 'settings:\n  shards: 1\n  stopDelay: 3s');
    assert.match(await desk('flowbus deploy rotate', 1), /bus-1 runs no node/);
    assert.doesNotMatch(await desk('ls flowbus-cluster/secrets'), /old-/);
    assert.match(await desk('flowbus deploy apply --dry-run'), /^bus-1: install .*; start$/m);
    assert.equal(machines.shell('bus-1', 'ls /opt'), '');
    assert.match(await desk(apply), /all 3 nodes run/);
    await desk(check);
    assert.deepEqual(await nodes('node'), ['bus-1', 'bus-2', 'bus-3']);
    assert.match(await desk('. flowbus-cluster/agents.env; flowbus agents', 3), /UNAUTHORIZED/);
    await operate('flowbus cluster wait');
    await desk('node_modules/flowbus/ops/rolling-upgrade --help');
    assert.equal(machines.shell('bus-1', 'stat -c "%U %a" /etc/flowbus/* | sort -u'), 'flowbus 400\n');
    machines.shell('bus-1', '/usr/local/bin/flowbus backup --help');
    assert.match(
      machines.shell('bus-1', 'cat /etc/systemd/system/flowbus.service'),
      /^ExecStart=\/usr\/local\/bin\/node /m,
    );
    startLoad();
  });

  it('backs up the cluster under load, and no task fails', async () => {
    await operate(WEB_TOKEN);
    const asker = start(`. flowbus-cluster/env; exec ${LEDGER} submit`);
    await until('some tasks', () => asker.lines.length > 20, { limit: 120_000 });
    await operate('flowbus cluster rebalance');
    ledger.before = asker.lines.length;
    // bus-2 hears too late of the first pause. A backup of that attempt would have gaps.
    const lateSsh = `#!/bin/bash
[[ "$*" = *bus-2*host-backup* ]] || exec /usr/bin/ssh "$@"
exec /usr/bin/ssh "$@" < <(read -r first; sleep 3; echo "$first"; cat)
`;
    mkdirSync(join(project.path, 'late'));
    writeFileSync(join(project.path, 'late/ssh'), lateSsh, { mode: 0o755 });
    await desk('PATH=$PWD/late:$PATH flowbus deploy backup monday');
    const { length } = asker.lines;
    await until('later tasks', () => asker.lines.length > length + 2, { limit: 60_000 });
    asker.child.stdin!.end();
    assert.equal(await asker.ended, 0, asker.err);
    ledger.all = asker.lines.length;
    assert.equal(await desk('find monday -perm /077'), '');
    assert.doesNotMatch(machines.shell('bus-1', 'ls /var/lib/flowbus'), /deploy-/);
    assert.match(await desk('flowbus deploy backup monday', 1), /not empty/);
  });

  it('leaves no backup and no paused node if one host fails', async () => {
    machines.shell('bus-2', 'mkdir /var/lib/flowbus/resharding');
    assert.match(await desk('flowbus deploy backup failed', 1), /bus-2 has failed: .*resharded/);
    machines.shell('bus-2', 'rmdir /var/lib/flowbus/resharding');
    assert.equal(await desk('ls failed'), '');
    assert.match(await desk('flowbus deploy restore failed --yes', 1), /BACKUP_INCOMPLETE/);
  });

  it('restores every task that was confirmed before the backup, and keeps the former data', async () => {
    assert.match(await desk('flowbus deploy restore monday', 1), /NOT_CONFIRMED.*--yes/);
    await endLoad();
    const files = 'find . -name "*.journal" -o -name format -o -name marker | sort';
    // bus-1 has its data on a disk of its own, and bus-3 has lost all.
    const before = machines.shell(
      'bus-1',
      `/usr/local/bin/systemctl stop; cd /var/lib/flowbus; mount --bind . .; mkdir lost+found marker; ${files}`,
    );
    wipe('bus-3');
    assert.match(await desk('flowbus deploy restore monday --yes'), /all 3 nodes run/);
    assert.equal(machines.shell('bus-1', `cd /var/lib/flowbus/before-restore-*; ${files}`), before);
    await checkLedger();
    startLoad();
  });

  it('replaces a host of the restored cluster by one with a new disk', async () => {
    wipe('bus-2');
    machines.shell('bus-2', 'rm -r /opt/flowbus; mkdir -p /var/lib/flowbus/lost+found');
    assert.equal((await desk('flowbus deploy apply')).match(/: nothing to do$/gm)?.length, 2);
    assert.deepEqual(await nodes('node'), ['bus-1', 'bus-2', 'bus-3']);
    await checkLedger();
  });

  it('changes nothing in a second run', async () => {
    const before = await nodes('incarnation');
    assert.equal((await desk('flowbus deploy apply')).match(/: nothing to do$/gm)?.length, 3);
    assert.deepEqual(await nodes('incarnation'), before);
  });

  it('refuses a file that lacks a running node', async () => {
    editCluster('  bus-3:', '# bus-3:');
    for (const command of ['apply', 'rotate'])
      assert.match(await desk(`flowbus deploy ${command}`, 1), /bus-3 .*HOST_UNLISTED/);
    editCluster('# bus-3:', '  bus-3:');
  });

  it('stops at the first node that does not return, and shows its log', async () => {
    editCluster('settings:', 'settings:\n  meshHost: 192.0.2.1');
    const said = await desk('flowbus deploy apply --timeout 20s', 1);
    assert.match(said, /the log of bus-1:\n.*192\.0\.2\.1.*CLUSTER_INCOMPLETE/s);
    assert.doesNotMatch(said, /restarting bus-2/);
  });

  it('changes a setting node by node, also after an interruption', async () => {
    editCluster('meshHost: 192.0.2.1', 'taskDepth: 5');
    const first = start('echo $$; exec flowbus deploy apply');
    await until('a restart', () => first.out.includes('restarting bus-2'), { limit: 300_000 });
    await until('the stop', () =>
      machines.shell('bus-2', '/usr/local/bin/systemctl is-active || true').includes('deactivating'),
    );
    machines.shell('desk', `kill -INT ${first.lines[0]}`);
    await first.ended;
    const said = await desk('flowbus deploy apply');
    assert.match(said, /^bus-1: nothing to do$.*^restarting bus-3$/ms);
    assert.doesNotMatch(said, /warning|CHECK_FAILED/);
    assert.match(machines.shell('bus-3', 'cat /etc/flowbus/flowbus.yaml'), /^taskDepth: 5$/m);
  });

  it('adds a node, and restarts no other', async () => {
    const before = await nodes('incarnation');
    editCluster(/^hosts:/m, 'hosts:\n  bus-4: { ssh: admin@bus-2 }');
    assert.match(await desk('flowbus deploy apply', 1), /bus-4 .* node bus-2 \(HOST_TAKEN\)/);
    editCluster(' { ssh: admin@bus-2 }', '');
    await desk(
      'touch flowbus-cluster/lost-bus-4; flowbus deploy apply; test ! -e flowbus-cluster/lost-bus-4',
    );
    assert.deepEqual((await nodes('incarnation')).slice(0, 3), before);
    assert.ok(Number((await nodes('mailboxes'))[3]) > 0);
  });

  it('rotates all secrets and certificates without a restart, and accepts old tokens until the finish', async () => {
    const files = (): string[] =>
      machines
        .shell('bus-2', 'cd /etc/flowbus; sha256sum auth-secret mesh-secret tls.pem')
        .trim()
        .split('\n');
    const [before, incarnations] = [files(), await nodes('incarnation')];
    await operate('flowbus token old --capability none > old.token');
    await desk('cp -a flowbus-cluster stale');
    // The first attempt reaches all hosts but one.
    machines.shell('bus-2', 'mkdir /etc/flowbus/old-auth-secret.new');
    assert.match(await desk('flowbus deploy rotate', 1), /bus-2 has failed/);
    machines.shell('bus-2', 'rmdir /etc/flowbus/old-auth-secret.new');
    await desk('flowbus deploy rotate');
    assert.match(await desk('flowbus deploy apply --dir stale', 1), /SECRETS_DIFFER/);
    assert.match(await desk('flowbus deploy apply'), /^warning: .*rotate --finish/m);
    assert.deepEqual(
      files().filter((file) => before.includes(file)),
      [],
    );
    assert.match(await desk('flowbus deploy rotate tokens'), /tokens keep their secret/);
    await operate('flowbus token explain old.token --url wss://bus-2:8081');
    await desk('. flowbus-cluster/agents.env; FLOWBUS_TOKEN_FILE=old.token flowbus agents');
    await desk('flowbus deploy rotate --finish');
    assert.doesNotMatch(machines.shell('bus-2', 'ls /etc/flowbus'), /old-/);
    assert.deepEqual(await nodes('incarnation'), incarnations);
  });

  it('has put no secret into a command line, its output or a log', () => {
    const seen = read('ssh.log') + printed + machines.shell('bus-1', '/usr/local/bin/journalctl');
    assert.doesNotMatch(seen, /PRIVATE KEY/);
    for (const folder of ['stale', 'flowbus-cluster'])
      for (const name of ['auth-secret', 'mesh-secret', 'operator.token'])
        assert.ok(!seen.includes(read(`${folder}/secrets/${name}`).trim()), name);
  });

  it('refuses an old token once a minute has passed since the finish', async () => {
    const withOldToken = '. flowbus-cluster/agents.env; FLOWBUS_TOKEN_FILE=old.token flowbus agents';
    const isRefused = async (): Promise<boolean> => {
      const run = start(withOldToken);
      return (await run.ended) === 3 && run.err.includes('UNAUTHORIZED');
    };
    await until('the refusal', isRefused, { limit: 120_000 });
  });

  it('upgrades into a folder of its own', async () => {
    edit('node_modules/flowbus/package.json', /"version": ".*"/, '"version": "9.0.0"');
    await desk('flowbus deploy apply');
    assert.deepEqual(await nodes('version'), Array(4).fill('9.0.0'));
    assert.equal(machines.shell('bus-1', 'ls /opt/flowbus/releases').trim().split('\n').length, 2);
  });

  it('removes a live node, leaves its data, and takes it back', async () => {
    await desk('flowbus deploy remove bus-4');
    assert.deepEqual(await nodes('node'), ['bus-1', 'bus-2', 'bus-3']);
    machines.shell('bus-4', 'test ! -e /etc/flowbus; test -n "$(ls /var/lib/flowbus)"');
    editCluster(/^hosts:/m, 'hosts:\n  bus-4:');
    await desk('flowbus deploy apply');
  });

  it('removes a lost host that no node knows', async () => {
    editCluster(/^hosts:/m, 'hosts:\n  bus-5:');
    await desk('flowbus deploy remove bus-5 --lost');
  });

  it('removes a lost node', async () => {
    assert.match(await desk('flowbus deploy remove bus-2 --lost', 1), /bus-2/);
    await machines.cutPower(2);
    await until('the death of bus-2', async () => /bus-2 +dead/.test(await operate('flowbus cluster')), {
      limit: 60_000,
    });
    await desk('flowbus deploy remove bus-2 --lost; test -e flowbus-cluster/lost-bus-2');
    assert.doesNotMatch(read('flowbus-cluster/cluster.yaml') + read('flowbus-cluster/env'), /bus-2/);
    await desk('flowbus deploy apply');
    assert.deepEqual(await nodes('node'), ['bus-1', 'bus-3', 'bus-4']);
  });

  it('ends the connections and schedules of stolen secrets, also in an unfinished rotation', async () => {
    await endLoad();
    async function open(name: string): Promise<Run> {
      await operate(`flowbus token ${name} --send-capability mail --subscribe news > ${name}.token`);
      const as = `. flowbus-cluster/agents.env; export FLOWBUS_TOKEN_FILE=${name}.token`;
      await desk(`${as}; flowbus schedule set ${name} mail x --every 1d --wait-for-worker --overlap`);
      const run = start(`${as}; exec flowbus sub news`);
      await until('the connection', async () =>
        new RegExp(`^${name}.* online`, 'm').test(await operate('flowbus agents')),
      );
      return run;
    }
    const ofOld = await open('of-old');
    await desk('flowbus deploy rotate tokens');
    const ofPresent = await open('of-present');
    await operate('flowbus schedule run of-old');
    await desk('flowbus deploy rotate tokens --stolen');
    assert.deepEqual([await ofOld.ended, await ofPresent.ended], [3, 3]);
    for (const name of ['of-old', 'of-present'])
      assert.match(await operate(`flowbus schedule run ${name}`, 1), /secret .* revoked/);
    assert.doesNotMatch(machines.shell('bus-1', 'ls /etc/flowbus'), /old-/);
    assert.match(await desk('flowbus deploy rotate --finish --stolen', 2), /no old secret/);
  });

  it('removes a stopped node without copies only if the loss is accepted', async () => {
    editCluster('replicas: 2', 'replicas: 1');
    await desk('flowbus deploy apply');
    machines.shell('bus-4', '/usr/local/bin/systemctl stop');
    assert.match(await desk('flowbus deploy remove bus-4', 1), /bus-4 runs no node/);
    assert.match(await desk('flowbus deploy remove bus-4 --lost', 1), /NOT_CONFIRMED/);
    assert.match(await desk('flowbus deploy remove bus-4 --lost --yes'), /failover needs three/);
  });

  it('restores into a new folder, with a host of another name', async () => {
    machines.shell('bus-1', '/usr/local/bin/systemctl stop; umount /var/lib/flowbus');
    for (const host of ['bus-1', 'bus-3', 'bus-4']) wipe(host);
    await desk('flowbus deploy init bus-1 bus-3 bus-4 --dir anew');
    edit('anew/cluster.yaml', 'settings:', 'settings:\n  shards: 1');
    assert.match(await desk('flowbus deploy restore monday --dir anew', 1), /no host for bus-2.*node: bus-2/);
    edit('anew/cluster.yaml', 'bus-4: {}', 'bus-4: { node: bus-2 }');
    await desk(`flowbus deploy restore monday --dir anew; . anew/env; ${WEB_TOKEN}`);
    await checkLedger('anew');
  });
});
