/**
 * The program that runs on a host, as root. ssh.ts sends its text with each request, so it may import only Node's own
 * modules. No value passes through a shell, and no secret through a command line.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { get } from 'node:https';
import { createServer } from 'node:net';
import { join } from 'node:path';

/** Begins the line of an answer, because a login script may print other lines. */
export const ANSWER = 'flowbus-answer ';
export const CONFIG_DIR = '/etc/flowbus';
export const CURRENT = '/opt/flowbus/current';
export const RELEASES = '/opt/flowbus/releases';
export const DATA_DIR = '/var/lib/flowbus';
/** A restore waits in this folder of DATA_DIR. That may be a disk of its own, which a rename can neither leave nor replace. */
export const RESTORED = 'deploy-restored';
/** With a time, this names the folder of DATA_DIR that has the data from before a restore. */
export const SET_ASIDE = 'before-restore-';
/** The entries of DATA_DIR that are not the node's. */
const FOREIGN = new RegExp(`^(lost\\+found$|deploy-|${SET_ASIDE})`);
const UNIT = '/etc/systemd/system/flowbus.service';
const SERVICE = 'flowbus';
/** It is not in CONFIG_DIR, whose files a removal deletes. It stays with the data directory. */
const RECORD = '/opt/flowbus/deployed.json';
/** This many releases stay on a host, for a quick way back. */
const KEPT_RELEASES = 3;

/** What the last deploy has left on a host. */
export interface Deployed {
  readonly cluster: string;
  readonly ports: readonly number[];
  /** A digest of all that the node reads only at its start. The last three fields are missing until that start. */
  readonly digest?: string;
  readonly release?: string;
  readonly settings?: Readonly<Record<string, unknown>>;
}

export interface Facts {
  /** The file of Node.js, and the path by which a shell finds it, if that leads to this very file. */
  readonly nodeProgram: string;
  readonly nodeLink?: string | undefined;
  readonly platform: { readonly os: string; readonly cpu: string };
  readonly missingPrograms: readonly string[];
  readonly deployed: Deployed | null;
  readonly hasData: boolean;
  /** Only data that comes from a restore has one. */
  readonly clusterId?: string | undefined;
  readonly releases: readonly string[];
  /** The digests of the files in CONFIG_DIR, by name. */
  readonly files: Readonly<Record<string, string>>;
  /** `unready`: systemd has started the node, but it takes no agents. */
  readonly service: 'stopped' | 'unready' | 'ready';
  readonly busyPorts: readonly number[];
  /** The other hosts whose names it cannot resolve. */
  readonly unknownHosts: readonly string[];
}

export function digestOf(text: string | Uint8Array): string {
  return createHash('sha256').update(text).digest('hex');
}

const succeeds = (program: string, ...words: string[]): boolean => spawnSync(program, words).status === 0;
const namesIn = (dir: string): string[] => (fs.existsSync(dir) ? fs.readdirSync(dir) : []);
const dataIn = (dir: string): string[] => namesIn(dir).filter((name) => !FOREIGN.test(name));

function run(program: string, words: string[], input?: Uint8Array): string {
  const { status, stdout, stderr, error } = spawnSync(program, words, { input, encoding: 'utf8' });
  if (status !== 0) throw new Error(`${program} ${words[0]} has failed: ${stderr || error?.message}`);
  return stdout.trim();
}

/** The node rereads its secrets every second, and must never see half a file. */
function replace(path: string, text: string, mode: number, owner?: readonly [number, number]): void {
  const draft = `${path}.new`;
  fs.rmSync(draft, { force: true });
  fs.writeFileSync(draft, text, { flag: 'wx', mode, flush: true });
  if (owner) fs.chownSync(draft, ...owner);
  fs.renameSync(draft, path);
}

function record(deployed: Deployed): void {
  replace(RECORD, JSON.stringify(deployed), 0o644);
}

/** Creates the node's user if need be, and returns its uid and gid. */
function serviceUser(): [number, number] {
  if (!succeeds('id', SERVICE))
    run('useradd', [
      '--system',
      '--user-group',
      '--home-dir',
      DATA_DIR,
      '--shell',
      '/usr/sbin/nologin',
      SERVICE,
    ]);
  return [Number(run('id', ['-u', SERVICE])), Number(run('id', ['-g', SERVICE]))];
}

function isBusy(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer().on('error', () => resolve(true));
    server.listen(port, () => server.close(() => resolve(false)));
  });
}

/** The host asks its own node, so that a firewall on the way from the operator cannot make a healthy node seem down. */
function isReady(port: number): Promise<boolean> {
  const options = {
    host: '127.0.0.1',
    port,
    path: '/readyz',
    agent: false,
    signal: AbortSignal.timeout(10_000),
  };
  return new Promise((resolve) =>
    get({ ...options, rejectUnauthorized: false }, (response) =>
      resolve(response.resume().statusCode === 200),
    ).on('error', () => resolve(false)),
  );
}

export const requests = {
  async facts({ ports, peers }: { ports: readonly number[]; peers: readonly string[] }): Promise<Facts> {
    const missingPrograms = ['systemctl', 'tar', 'useradd'].filter(
      (program) => spawnSync(program, ['--help']).error,
    );
    // After an interrupted run, the node may still be stopping, and hold its ports. systemd limits that time.
    while (`${spawnSync('systemctl', ['is-active', SERVICE]).stdout}`.trim() === 'deactivating')
      run('sleep', ['1']);
    const isRunning = succeeds('systemctl', 'is-active', '--quiet', SERVICE);
    const busyPorts: number[] = [];
    if (!isRunning) for (const port of ports) if (await isBusy(port)) busyPorts.push(port);
    const files = namesIn(CONFIG_DIR).filter((name) => fs.statSync(join(CONFIG_DIR, name)).isFile());
    const { FOUND_NODE = process.execPath } = process.env;
    const idFile = join(DATA_DIR, 'cluster-id');
    return {
      nodeProgram: process.execPath,
      nodeLink:
        FOUND_NODE.startsWith('/') && fs.realpathSync(FOUND_NODE) === process.execPath
          ? FOUND_NODE
          : undefined,
      platform: { os: process.platform, cpu: process.arch },
      missingPrograms,
      deployed: fs.existsSync(RECORD) ? JSON.parse(fs.readFileSync(RECORD, 'utf8')) : null,
      hasData: dataIn(DATA_DIR).length > 0,
      clusterId: fs.existsSync(idFile) ? fs.readFileSync(idFile, 'utf8').trim() : undefined,
      releases: namesIn(RELEASES),
      files: Object.fromEntries(
        files.map((name) => [name, digestOf(fs.readFileSync(join(CONFIG_DIR, name)))]),
      ),
      service: !isRunning ? 'stopped' : (await isReady(ports[0])) ? 'ready' : 'unready',
      busyPorts,
      unknownHosts: peers.filter((peer) => !/^[\d.]+$/.test(peer) && !succeeds('getent', 'hosts', peer)),
    };
  },

  /** Unpacks a release. Its folder appears only when it is whole. */
  install({ release, archive, deployed }: { release: string; archive: string; deployed: Deployed }): void {
    const draft = join(RELEASES, '.incoming');
    fs.rmSync(draft, { recursive: true, force: true });
    fs.mkdirSync(draft, { recursive: true });
    record(deployed);
    run('tar', ['-xzf', '-', '--no-same-owner', '-C', draft], Buffer.from(archive, 'base64'));
    run('chmod', ['-R', 'a+rX,go-w', draft]);
    run('sync', ['-f', draft]);
    fs.renameSync(draft, join(RELEASES, release));
  },

  /** Writes the files of CONFIG_DIR in their order, and removes those that are null. Only the node's user may read them. */
  write({ files }: { files: Readonly<Record<string, string | null>> }): void {
    const owner = serviceUser();
    fs.mkdirSync(CONFIG_DIR, { recursive: true });
    for (const [name, text] of Object.entries(files))
      if (text === null) fs.rmSync(join(CONFIG_DIR, name), { force: true });
      else replace(join(CONFIG_DIR, name), text, 0o400, owner);
  },

  /** Starts or restarts the node. A running node keeps the folder of its own release until it ends. */
  start({
    settings,
    unit,
    deployed,
  }: {
    settings: string;
    unit: string;
    deployed: Required<Deployed>;
  }): void {
    requests.write({ files: { 'flowbus.yaml': settings } });
    replace(UNIT, unit, 0o644);
    const release = join(RELEASES, deployed.release);
    fs.rmSync(`${CURRENT}.new`, { force: true });
    fs.symlinkSync(release, `${CURRENT}.new`);
    fs.renameSync(`${CURRENT}.new`, CURRENT);
    // "flowbus backup" runs on the host. A command that the user has installed stays.
    succeeds('ln', '-s', `${CURRENT}/ops/flowbus.js`, '/usr/local/bin/flowbus');
    run('systemctl', ['daemon-reload']);
    run('systemctl', ['enable', SERVICE]);
    run('systemctl', ['restart', SERVICE]);
    record(deployed);
    fs.utimesSync(release, new Date(), new Date());
    const byUse = namesIn(RELEASES)
      .map((name) => join(RELEASES, name))
      .sort((a, b) => fs.statSync(b).mtimeMs - fs.statSync(a).mtimeMs);
    for (const old of byUse.slice(KEPT_RELEASES)) fs.rmSync(old, { recursive: true });
  },

  /** Stops the node until the next `start`, also across a reboot. */
  stop(_: object): void {
    if (fs.existsSync(UNIT)) run('systemctl', ['disable', '--now', SERVICE]);
  },

  /** Makes the data directory as systemd would, and removes what an interrupted restore has sent. */
  expectRestore(_: object): void {
    const owner = serviceUser();
    fs.mkdirSync(DATA_DIR, { recursive: true });
    fs.chmodSync(DATA_DIR, 0o700);
    fs.chownSync(DATA_DIR, ...owner);
    fs.rmSync(join(DATA_DIR, RESTORED), { recursive: true, force: true });
  },

  /** Moves the data of a stopped node into the folder `aside`, and puts RESTORED in its place, if the host has got that. */
  exchangeData({ aside, deployed }: { aside: string; deployed: Deployed }): void {
    const [old, restored, format] = [aside, RESTORED, 'format'].map((name) => join(DATA_DIR, name));
    const move = (from: string, to: string): void => {
      for (const name of dataIn(from)) if (name !== 'format') fs.renameSync(join(from, name), join(to, name));
    };
    record(deployed);
    if (dataIn(DATA_DIR).length > 0) fs.mkdirSync(old, { mode: 0o700 });
    if (fs.existsSync(format)) fs.linkSync(format, join(old, 'format'));
    // No node starts on half of the files, see UNFINISHED in shards/stored/journal/lock.ts.
    replace(format, 'unfinished', 0o600, serviceUser());
    move(DATA_DIR, old);
    // The node's user can write here, so root follows no link.
    if (fs.lstatSync(restored, { throwIfNoEntry: false })?.isDirectory()) {
      move(restored, DATA_DIR);
      fs.renameSync(join(restored, 'format'), format);
      fs.rmdirSync(restored);
    } else fs.rmSync(format);
    run('sync', ['-f', DATA_DIR]);
  },

  /** Stops the node for good, and takes its secrets away. The data directory stays. */
  remove({ deployed: { cluster, ports } }: { deployed: Deployed }): void {
    requests.stop({});
    for (const path of [UNIT, CONFIG_DIR]) fs.rmSync(path, { recursive: true, force: true });
    record({ cluster, ports });
  },

  log(_: object): string {
    return run('journalctl', ['--unit', SERVICE, '--lines', '30', '--output', 'cat', '--no-pager']);
  },
};
