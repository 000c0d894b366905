/** Compares a host with what the folder asks for, and says what must change. It changes nothing itself. */
import { createPrivateKey, type X509Certificate } from 'node:crypto';
import { isIPv4 } from 'node:net';
import { resolve } from 'node:path';
import { stringify } from 'yaml';
import { readAs } from '../../lib/config/file-watcher.js';
import { meshPortOf } from '../../lib/config/mesh.js';
import { readRightsFile } from '../../lib/config/rights-format.js';
import { FlowbusError } from '../../lib/errors.js';
import { certificatesIn } from '../../lib/security/pem.js';
import { parsePublicKeys } from '../../lib/security/public-keys.js';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl } from '../cli/text.js';
import { type Host, namesOf } from './cluster-file.js';
import { certificateFileOf, type Folder, SECRETS } from './folder.js';
import { CONFIG_DIR, CURRENT, type Deployed, digestOf, type Facts } from './on-host.js';
import type { Release } from './release.js';
import { configOf } from './shared-settings.js';

/** systemd kills a node that takes this much longer to stop than its settings allow (ms). */
const STOP_MARGIN = 15_000;
/** The unit hides these folders from the node, or they end with a login. Other characters would need quotes in it. */
const UNUSABLE_PATH = /^\/(home|root|tmp|run)\/|[^\w./+@-]/;

export interface HostPlan {
  readonly host: Host;
  readonly facts: Facts;
  readonly needsRelease: boolean;
  /** The files that change while the node runs. Null removes one. */
  readonly files: Readonly<Record<string, string | null>>;
  /** `start`: its node serves nobody, so there is nothing to wait for. */
  readonly action: 'none' | 'start' | 'restart';
  readonly start: { readonly settings: string; readonly unit: string; readonly deployed: Required<Deployed> };
}

/** The settings that name a file of the folder, such as `rightsFile`. The nodes get a copy. */
export function fileSettingsOf({ file }: Folder): [string, string][] {
  return Object.entries(file.settings).flatMap(([name, path]) =>
    name.endsWith('File') ? [[name, String(path)]] : [],
  );
}

/** The port for agents, and that of the mesh. */
export function portsOf(folder: Folder): number[] {
  return [folder.port, meshPortOf(configOf(folder.file.settings))];
}

/**
 * The certificate with its chain and its key. They share a file, so that a node never reads one without the other.
 * All running nodes take a new one at once, so a wrong one would lock out every agent.
 */
function tlsOf(folder: Folder, host: Host): string {
  // A new host gets its certificate only after the survey, and not in a dry run.
  if (host.cert === undefined && folder.findSecret(certificateFileOf(host)) === null) return '';
  const { name, cert = `secrets/${certificateFileOf(host)}`, key } = host;
  const pem =
    key === undefined ? folder.read(cert) : `${folder.read(cert).trim()}\n${folder.read(key).trim()}\n`;
  const refuse = (problem: string): never => {
    throw new FlowbusError('BAD_CONFIG', `the certificate ${cert} ${problem}`);
  };
  let chain: X509Certificate[];
  try {
    chain = certificatesIn(pem);
    if (!chain[0].checkPrivateKey(createPrivateKey(pem))) throw new Error();
  } catch {
    return refuse('and its key must be a pair in PEM, without a passphrase');
  }
  if (!(isIPv4(name) ? chain[0].checkIP(name) : chain[0].checkHost(name))) refuse(`is not for ${name}`);
  if (key !== undefined && Date.parse(chain[0].validTo) < Date.now()) refuse('has expired');
  const vouches = ({ raw, publicKey }: X509Certificate): boolean =>
    chain.some((one) => one.raw.equals(raw) || one.verify(publicKey));
  if (!certificatesIn(folder.read('ca.pem')).some(vouches))
    refuse('is from no authority in ca.pem. Add its authority there, and give your agents that file first');
  return pem;
}

/** An old secret comes before its successor, so that a node accepts it at all times. Throws BAD_CONFIG. */
export function secretFilesOf(folder: Folder, host: Host): Record<string, string | null> {
  return Object.fromEntries([
    ...SECRETS.flatMap((secret) => [
      [`old-${secret}`, folder.findSecret(`old-${secret}`)],
      [secret, folder.secret(secret)],
    ]),
    ['tls.pem', tlsOf(folder, host)],
  ]);
}

/** Rejects with BAD_CONFIG. A running node ignores a broken file, and then fails at its next start. */
export async function checkFiles(folder: Folder): Promise<void> {
  await readAs(resolve(folder.path, 'ca.pem'), { holds: 'authorities', parse: certificatesIn });
  for (const host of folder.file.hosts) secretFilesOf(folder, host);
  const { rightsFile, jwksFile } = Object.fromEntries(fileSettingsOf(folder));
  if (rightsFile) await readRightsFile(resolve(folder.path, rightsFile));
  if (jwksFile) await readAs(resolve(folder.path, jwksFile), { holds: 'keys', parse: parsePublicKeys });
}

/** The files that differ on the host. */
function changedFiles(files: HostPlan['files'], facts: Facts): HostPlan['files'] {
  return Object.fromEntries(
    Object.entries(files).filter(
      ([name, text]) => facts.files[name] !== (text === null ? undefined : digestOf(text)),
    ),
  );
}

/** Throws if the host cannot become a node of this cluster. */
export function checkFit(folder: Folder, host: Host, facts: Facts, ports: readonly number[]): void {
  const { deployed, missingPrograms, busyPorts, unknownHosts } = facts;
  const refuse = (code: string, what: string, remedy: string): never => {
    throw new CommandError(Exit.failed, code, `${host.name} ${what}`, remedy);
  };
  const isOurs = deployed?.cluster === folder.file.id;
  if (missingPrograms.length > 0)
    refuse('HOST_UNFIT', `lacks ${missingPrograms.join(' and ')}`, 'A host must run Linux with systemd.');
  if (!isOurs && (facts.hasData || 'flowbus.yaml' in facts.files))
    refuse(
      'HOST_TAKEN',
      'belongs to another cluster',
      'If that cluster is given up, stop its node, and move /var/lib/flowbus and /etc/flowbus away.',
    );
  const { node: resident = host.node } = deployed?.settings ?? {};
  if (facts.hasData && resident !== host.node)
    refuse(
      'HOST_TAKEN',
      `leads to the machine of the node ${resident}`,
      'Correct its name or its field ssh in cluster.yaml.',
    );
  if (isOurs && deployed.digest !== undefined && `${deployed.ports}` !== `${ports}`)
    refuse(
      'HOST_UNFIT',
      `runs on the ports ${deployed.ports.join(' and ')}`,
      'A cluster keeps its port and meshPort.',
    );
  const isLost = folder.isLost(host);
  if (isLost && facts.hasData)
    refuse(
      'HOST_UNFIT',
      'was declared lost, and still has its old data',
      'Stop its node, and move /var/lib/flowbus away.',
    );
  for (const secret of SECRETS.filter((one) => isOurs && !isLost && one in facts.files))
    if (
      ![secret, `old-${secret}`].some(
        (file) => digestOf(folder.findSecret(file) ?? '') === facts.files[secret],
      )
    )
      refuse(
        'SECRETS_DIFFER',
        `has another ${secret} than this folder`,
        `Get secrets/ from whoever rotated last. If yours is right, delete ${CONFIG_DIR}/${secret} on the host.`,
      );
  if (busyPorts.length > 0)
    refuse('PORT_IN_USE', `has another program on port ${busyPorts.join(' and ')}`, 'Stop that program.');
  if (unknownHosts.length > 0)
    refuse(
      'HOST_UNFIT',
      `cannot resolve ${unknownHosts.join(', ')}`,
      'Use names that all hosts know, or addresses.',
    );
  if (UNUSABLE_PATH.test(facts.nodeProgram))
    refuse(
      'HOST_UNFIT',
      'has Node.js in a folder that a service cannot use',
      'Install it below /usr or /opt.',
    );
}

/** A path of Node.js that outlasts its updates. The link in /snap/bin does not start within the limits of the unit. */
function lastingPathOf({ nodeProgram, nodeLink }: Facts): string {
  if (nodeLink !== undefined && !UNUSABLE_PATH.test(nodeLink)) return nodeLink;
  return nodeProgram.replace(/(?<=\/snap\/[^/]+\/)x?\d+(?=\/)/, 'current');
}

/** The id that the cluster has had since its last restore. Throws if its hosts differ, because their nodes would not link. */
export function clusterIdOf(hosts: readonly Host[], facts: readonly Facts[]): string | undefined {
  const used = hosts.flatMap(({ name }, i) => (facts[i].hasData ? { name, id: facts[i].clusterId } : []));
  const byId = Map.groupBy(used, ({ id }) => id);
  if (byId.size <= 1) return used[0]?.id;
  const groups = [...byId].map(
    ([id, some]) =>
      `${id === undefined ? 'no restore' : `the restore ${escapeControl(id)}`} on ${namesOf(some)}`,
  );
  throw new CommandError(
    Exit.failed,
    'RESTORES_DIFFER',
    `the data is from ${groups.join(', and from ')}`,
    'If "flowbus deploy restore" was interrupted, run it again. Otherwise stop the node of the outdated host, and move the contents of its /var/lib/flowbus away.',
  );
}

export function planFor(
  folder: Folder,
  release: Release,
  host: Host,
  facts: Facts,
  ports: number[],
  clusterId?: string,
): HostPlan {
  const { id: cluster, hosts } = folder.file;
  const meshAddressOf = ({ name }: Host): string => `${name}:${ports[1]}`;
  const own = {
    host: '0.0.0.0',
    meshHost: '0.0.0.0',
    ...folder.file.settings,
    ...Object.fromEntries(fileSettingsOf(folder).map(([name]) => [name, `${CONFIG_DIR}/${name}`])),
    node: host.node,
    zone: host.zone,
    announce: folder.urlOf(host),
    meshPort: ports[1],
    meshAnnounce: [meshAddressOf(host)],
    tlsCertFile: `${CONFIG_DIR}/tls.pem`,
    tlsKeyFile: `${CONFIG_DIR}/tls.pem`,
  };
  const join = hosts.filter((other) => other !== host).map(meshAddressOf);
  const settings = `# "flowbus deploy apply" replaces this file.\n${stringify({ ...own, clusterId, ...(join.length > 0 && { join }) })}`;
  const { stopDelay, drainTimeout } = configOf(folder.file.settings);
  const unit = release
    .read('ops/systemd/flowbus.service')
    .replace(/(?<=TimeoutStopSec=)\d+/, `${Math.ceil((stopDelay + drainTimeout + STOP_MARGIN) / 1000)}`)
    .replace('/usr/bin/env flowbus', `${lastingPathOf(facts)} ${CURRENT}/ops/flowbus.js`);
  // Running nodes learn of a new one by gossip, and have their `clusterId`. So neither is a reason to restart them.
  const digest = digestOf(release.name + unit + stringify(own, { sortMapEntries: true }));
  const isCurrent = facts.service !== 'stopped' && facts.deployed?.digest === digest;
  const live = {
    ...secretFilesOf(folder, host),
    ...Object.fromEntries(fileSettingsOf(folder).map(([name, path]) => [name, folder.read(path)])),
    ...(isCurrent && { 'flowbus.yaml': settings }),
  };
  return {
    host,
    facts,
    needsRelease: !facts.releases.includes(release.name),
    files: changedFiles(live, facts),
    action: isCurrent ? 'none' : facts.service === 'ready' ? 'restart' : 'start',
    start: { settings, unit, deployed: { cluster, ports, digest, release: release.name, settings: own } },
  };
}

/** For example "replicas 2 -> 1". */
function describeChanges(...records: [before: Deployed | null, after: Deployed]): string {
  const [before, after] = records.map(
    (one): Record<string, unknown> => ({ release: one?.release, ...one?.settings }),
  );
  const show = (value: unknown = 'unset'): string =>
    typeof value === 'string' ? value : JSON.stringify(value);
  return Object.keys({ ...before, ...after })
    .filter((name) => show(before[name]) !== show(after[name]))
    .map((name) => `${name} ${show(before[name])} -> ${show(after[name])}`)
    .join(', ');
}

export function describePlan({ needsRelease, files, action, start, facts }: HostPlan): string {
  const { release } = start.deployed;
  const names = Object.keys(files);
  const why = describeChanges(facts.deployed, start.deployed) || 'a new unit';
  const steps = [
    ...(needsRelease ? [`install ${release}`] : []),
    ...(names.length > 0 ? [`update ${names.join(', ')}`] : []),
    ...(action === 'none' ? [] : [action === 'start' ? 'start' : `restart with ${why}`]),
  ];
  return steps.join('; ') || 'nothing to do';
}
