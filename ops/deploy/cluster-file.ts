/** Reads and edits cluster.yaml, the one file in which an operator describes a cluster. */
import { readFileSync, writeFileSync } from 'node:fs';
import { isIPv4 } from 'node:net';
import { isMap, isScalar, type Node, type Pair, type Scalar } from 'yaml';
import { CONFIG_KEYS } from '../../lib/config/keys.js';
import { reasonOf } from '../../lib/config/load.js';
import { misreadingOf } from '../../lib/config/misreadings.js';
import { nearest } from '../../lib/config/nearest.js';
import { Problems } from '../../lib/config/problems.js';
import { removalOf } from '../../lib/config/removed.js';
import { parseYaml, YamlError } from '../../lib/config/yaml-file.js';
import { FlowbusError } from '../../lib/errors.js';
import { textOfFile } from '../../lib/wire/text.js';
import { mistakesIn } from './shared-settings.js';

export interface Host {
  /** The name or IPv4 address at which agents and the other nodes reach it. */
  readonly name: string;
  /** The name of its node. It follows from `name`, unless the host is to get the backup of another. */
  readonly node: string;
  /** The destination for ssh. */
  readonly ssh: string;
  readonly zone?: string;
  /** The files of a certificate that the user has brought, relative to the folder. */
  readonly cert?: string;
  readonly key?: string;
}

export interface ClusterFile {
  /** Tells the hosts of this cluster from those of another. */
  readonly id: string;
  readonly hosts: readonly Host[];
  /** The settings of all nodes, as the user has written them. */
  readonly settings: Readonly<Record<string, unknown>>;
}

const HOST_NAME = /^[a-z\d](?:[a-z\d.-]{0,62}[a-z\d])?$/i;
/** With a leading "-", ssh would take the destination for an option. */
const DESTINATION = /^\w[\w.@:/-]*$/;
const HOST_FIELDS = ['ssh', 'zone', 'node', 'cert', 'key'];
/** `deploy` sets these for each node. */
const MANAGED =
  /^(node|zone|announce|join|mdns|meshAnnounce|clusterId|dataDir|logFormat|tls.*|(old)?(auth|mesh)Secret(File)?)$/i;

export function hostNameProblem(name: string): string | null {
  const isAddress = /^[\d.]+$/.test(name);
  return HOST_NAME.test(name) && (!isAddress || isIPv4(name))
    ? null
    : 'must be a host name of up to 64 characters, or an IPv4 address';
}

/** `destinations` are those of ssh, such as admin@bus-1. Throws BAD_OPTION. */
export function draftClusterFile(id: string, destinations: readonly string[]): string {
  const names = destinations.map((destination) => destination.slice(destination.lastIndexOf('@') + 1));
  const hosts = destinations.map((destination, i) => {
    const problem =
      hostNameProblem(names[i]) ??
      (DESTINATION.test(destination) ? null : 'must be HOST or USER@HOST') ??
      (names.map(nodeNameOf).indexOf(nodeNameOf(names[i])) < i ? 'is named twice' : null);
    if (problem !== null) throw new FlowbusError('BAD_OPTION', `${JSON.stringify(destination)} ${problem}`);
    return `  ${names[i]}:${destination === names[i] ? ' {}' : ` { ssh: ${destination} }`}\n`;
  });
  return `# After a change, run "flowbus deploy apply".
id: ${id}

# Agents and the other nodes reach a host by its name here. These fields are optional:
#   bus-4: { zone: eu-1a, ssh: admin@192.0.2.4, cert: own/bus-4.pem, key: secrets/own-key.pem }
hosts:
${hosts.join('')}
# Settings of "flowbus start", for all nodes. Their data is in /var/lib/flowbus.
settings:
  replicas: ${destinations.length < 3 ? '1 # Failover needs 2, and three hosts.' : 2}
  manyAgents: true # Several agents may share a token, as the instances of an owner do.
`;
}

/** A node's name may have no dots. */
export function nodeNameOf(host: string): string {
  return host.toLowerCase().replaceAll('.', '-');
}

function open(path: string): { text: string; document: ReturnType<typeof parseYaml> } {
  try {
    const text = textOfFile(readFileSync(path)).replace(/\r\n?/g, '\n');
    return { text, document: parseYaml(text) };
  } catch (error) {
    throw new FlowbusError(
      'BAD_CONFIG',
      error instanceof YamlError
        ? `${path} line ${error.line}: must be YAML: ${error.message}`
        : `${path} cannot be read, because ${reasonOf(error)}. Create it with "flowbus deploy init", or name its folder with --dir`,
    );
  }
}

type Entry = Pair<Scalar<string>, Node | null>;

/** Throws BAD_CONFIG, with one line for each mistake. */
export function readClusterFile(path: string): ClusterFile {
  const { text, document } = open(path);
  const problems = new Problems();
  const refuse = (at: Node | null | undefined, problem: string): void => {
    const line = text.slice(0, at?.range?.[0] ?? 0).split('\n').length;
    problems.add(new FlowbusError('BAD_CONFIG', `${path} line ${line}: ${problem}`));
  };
  const valueIn = (entry: Entry | undefined): unknown => entry?.value?.toJS(document) ?? null;
  const entriesOf = (node: Node | null | undefined, what: string, names?: readonly string[]): Entry[] => {
    if (!isMap<Scalar<string>, Node | null>(node)) {
      if (node && !(isScalar(node) && node.value === null))
        refuse(node, `${what} must be a mapping, with a colon after each name`);
      return [];
    }
    return node.items.filter(({ key }) => {
      if (names === undefined || names.includes(key.value)) return true;
      const guess = nearest(key.value, names);
      const advice = removalOf(String(key.value)) ?? (guess && `did you mean ${guess}?`);
      refuse(key, `${JSON.stringify(key.value)} is unknown in ${what}${advice ? `; ${advice}` : ''}`);
      return false;
    });
  };
  /** A zone such as 01 keeps its spelling, although YAML reads a number. */
  const textIn = (entry: Entry): unknown =>
    isScalar(entry.value) && typeof entry.value.value === 'number' ? entry.value.source : valueIn(entry);
  const checkSetting = (entry: Entry, value = valueIn(entry)): void => {
    const key = CONFIG_KEYS.find(({ name }) => name === entry.key.value)!;
    const misreading = misreadingOf(key, value);
    const fits = (one: unknown): boolean => key.kind.schema.safeParse(one).success;
    if (misreading !== null) refuse(entry.key, `${key.name} ${misreading}`);
    else if (!fits(value))
      refuse(
        entry.key,
        `${key.name} must be ${key.kind.allowed}${value !== null && fits(String(value)) ? ', in quotes' : ''}`,
      );
  };

  const top = entriesOf(document.contents, 'the file', ['id', 'hosts', 'settings']);
  const [id, hostList, settingList] = ['id', 'hosts', 'settings'].map((name) =>
    top.find(({ key }) => key.value === name),
  );
  const hosts: Host[] = [];
  for (const { key, value } of entriesOf(hostList?.value, 'hosts')) {
    const name = key.value;
    const node = nodeNameOf(name);
    const problem =
      hostNameProblem(name) ?? (hosts.some((one) => nodeNameOf(one.name) === node) ? 'is there twice' : null);
    if (problem !== null) refuse(key, `${JSON.stringify(name)} ${problem}`);
    const fields = entriesOf(value, `the host ${name}`, HOST_FIELDS);
    for (const field of fields)
      if (['zone', 'node'].includes(field.key.value)) checkSetting(field, textIn(field));
      else if (typeof textIn(field) !== 'string') refuse(field.key, `${field.key.value} must be a string`);
    const host: Host = {
      name,
      node,
      ssh: name,
      ...Object.fromEntries(fields.map((one) => [one.key.value, textIn(one)])),
    };
    if (host.ssh !== name && !DESTINATION.test(host.ssh))
      refuse(key, 'ssh must be a destination such as admin@bus-1; put options into ~/.ssh/config');
    const twin = hosts.find(({ ssh }) => ssh === host.ssh);
    if (twin) refuse(key, `${name} has the same ssh as ${twin.name}, and a machine can be only one host`);
    if (problem === null && hosts.some((one) => one.node === host.node))
      refuse(key, `${name} has the node ${host.node}, as another host does`);
    if ((host.cert === undefined) !== (host.key === undefined))
      refuse(key, 'cert and key must be given together');
    hosts.push(host);
  }
  const settingNames = CONFIG_KEYS.map(({ name }) => name);
  const settings = entriesOf(settingList?.value, 'settings', settingNames);
  for (const setting of settings)
    if (MANAGED.test(setting.key.value))
      refuse(setting.key, `remove ${setting.key.value}, which "flowbus deploy" sets itself`);
    else if (setting.key.value === 'host' && !['0.0.0.0', '::'].includes(String(valueIn(setting))))
      refuse(setting.key, 'host must be 0.0.0.0 or "::", because all hosts share it');
    else checkSetting(setting);
  const values = Object.fromEntries(settings.map((one) => [one.key.value, valueIn(one)]));
  if (problems.count === 0)
    for (const { setting, message } of mistakesIn(values))
      refuse((settings.find(({ key }) => key.value === setting) ?? settingList)?.key, message);
  if (problems.count === 0 && hosts.length === 0) refuse(hostList?.key, 'hosts must name at least one host');
  if (problems.count === 0 && valueIn(id) === null)
    refuse(id?.key, 'id is missing; restore the line that init wrote');
  problems.throwIfAny();
  return { id: String(valueIn(id)), hosts, settings: values };
}

/** Keeps the comments of the file. */
export function dropHost(path: string, { name }: Host): void {
  const { document } = open(path);
  document.deleteIn(['hosts', name]);
  writeFileSync(path, document.toString({ lineWidth: 0 }));
}

export function namesOf(hosts: readonly Pick<Host, 'name'>[]): string {
  return hosts.map(({ name }) => name).join(', ');
}
