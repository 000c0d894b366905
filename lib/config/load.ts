/**
 * Builds one `BrokerConfig` from flags, variables, a file and the defaults, in that order of precedence. The
 * loader keeps going after a problem, so that it can report all problems at once.
 */
import { existsSync, readFileSync, statSync } from 'node:fs';
import { resolve } from 'node:path';
import { FlowbusError } from '../errors.js';
import { PROVIDER_TOLERANCE } from '../security/clocks.js';
import { textOfFile } from '../wire/text.js';
import { memoryLimit } from './cgroup.js';
import { pagingDiskOf } from './disk.js';
import { type BrokerConfig, CONFIG_KEYS, type ConfigKey, type ConfigName } from './keys.js';
import { byteLength } from './kinds.js';
import { isLoopback } from './loopback.js';
import { archiveOnDisk, journalOnDisk, memoryPlanFor } from './memory-plan.js';
import { isInMesh } from './mesh.js';
import { misreadingOf } from './misreadings.js';
import { nearest } from './nearest.js';
import { Problems } from './problems.js';
import { removalOf } from './removed.js';
import {
  hasPublicKeys,
  isOld,
  needsTokens,
  SECRET_NAMES,
  type SecretName,
  type SecretPaths,
} from './secrets.js';
import { parseYaml, YamlError } from './yaml-file.js';

export interface ConfigSources {
  /** Values of command line flags, by setting name. Undefined means not given. */
  readonly flags?: Readonly<Partial<Record<ConfigName, unknown>>>;
  /** Environment variables. Those without the prefix FLOWBUS_ are ignored, and most empty ones. */
  readonly env?: Readonly<Record<string, string | undefined>>;
  /** Path of a YAML file, from `--config`. Defaults to the variable FLOWBUS_CONFIG. */
  readonly file?: string;
  /** Returns the data directory for a port. It is used if no source names one. */
  readonly defaultDataDir?: (port: number) => string;
  /** Skips the checks of the mesh, for a command that starts no node. The node may get its secret by a flag. */
  readonly ignoresMesh?: boolean;
}

/** FLOWBUS_ variables that are not settings, because other parts of flowbus read them. */
export const OTHER_VARIABLES = [
  'FLOWBUS_CONFIG',
  'FLOWBUS_URL',
  'FLOWBUS_TOKEN',
  'FLOWBUS_TOKEN_FILE',
  'FLOWBUS_AGENT_ID',
  'FLOWBUS_WAIT',
  'FLOWBUS_CA_FILE',
  'FLOWBUS_ENCRYPTION_KEY_FILE',
  'FLOWBUS_SUPERVISED',
  // `flowbus sub --exec` sets these for its commands.
  'FLOWBUS_TOPIC',
  'FLOWBUS_FROM',
  'FLOWBUS_MESSAGE_ID',
  'FLOWBUS_ATTEMPT',
  'FLOWBUS_PRIORITY',
  'FLOWBUS_KEY',
] as const;
const MESSAGE_HEADER = 'FLOWBUS_HEADER_';

/** A configuration or secret file with more bytes than this must be the wrong file. */
export const MAX_FILE = 1024 * 1024;
/** A file with more lines and list items than this must be the wrong file too. */
const MAX_ENTRIES = 5000;
/** At most this many unknown keys of a file are reported individually. */
const MAX_UNKNOWN = 20;

/** As a secret, the unreplaced name of a variable would be easy to guess. */
const VARIABLE = /\$\{[A-Za-z_]\w*(?::?[-?].*)?\}/;

/** Matches the variables that Kubernetes and Docker set for a service named flowbus or flowbus-something. */
const SERVICE_LINK =
  /^FLOWBUS_(?:\w+_)?(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_(?:TCP|UDP|SCTP)(?:_\w+)?)$/;
const SERVICE_URL = /^(?:tcp|udp|sctp):\/\//;

function isServiceLink(name: string, value: string): boolean {
  return SERVICE_LINK.test(name) || (/^FLOWBUS_(?:\w+_)?PORT$/.test(name) && SERVICE_URL.test(value));
}

/** A value with its source, so that an error can name the source. */
interface Found {
  readonly key: ConfigKey;
  readonly value: unknown;
  /** As the user spelled it: `--shards`, `FLOWBUS_SHARDS`, `flowbus.yaml: shards`. */
  readonly spelled: string;
  readonly isFromProgram?: boolean;
}

function bad(message: string): FlowbusError {
  // Keep the message on one line, whatever file name or value it quotes.
  return new FlowbusError('BAD_CONFIG', message.replace(/[\p{Cc}\u2028\u2029]+/gu, ' '));
}

/** Enough characters for a whole path. On macOS the temporary folder alone takes 48. */
const MAX_SHOWN = 200;

/** Formats a value for an error: quoted, on one line, and cut if it is long. */
function show(value: unknown): string {
  let shown: string;
  if (value === null) shown = 'nothing';
  else if (value instanceof Map) shown = 'a mapping';
  else if (Array.isArray(value)) shown = 'a list';
  else shown = typeof value === 'string' ? JSON.stringify(value) : String(value);
  return shown.length > MAX_SHOWN ? `${shown.slice(0, MAX_SHOWN)}...` : shown;
}

function parseValue({ key, value, spelled, isFromProgram }: Found): unknown {
  const misreading = misreadingOf(key, value, isFromProgram);
  if (misreading !== null) throw bad(`${spelled} ${show(value)}: ${misreading}`);
  // Node puts U+FFFD for malformed bytes. A secret garbled like this would match that of no other node.
  if (key.secret && String(value).startsWith('\ufffd\ufffd'))
    throw bad(`${spelled}: is not UTF-8 text; if it comes from a file in UTF-16, save that file as UTF-8`);
  const result = key.kind.schema.safeParse(value);
  if (result.success) return result.data;
  // YAML reads `node: 12` as a number. If the setting needs text, suggest quotes.
  const quoted = typeof value === 'number' && key.kind.schema.safeParse(String(value)).success;
  const shown = !key.secret
    ? show(value)
    : typeof value === 'string'
      ? `(${byteLength(value)} bytes)`
      : '(hidden)';
  throw bad(`${spelled} ${shown}: must be ${key.kind.allowed}${quoted ? ', in quotes' : ''}`);
}

function unknown(spelled: string, name: string, guess: string | undefined, otherwise: string): FlowbusError {
  const advice = removalOf(name) ?? (guess === undefined ? otherwise : `did you mean ${guess}?`);
  return bad(`${spelled}: no such setting; ${advice}`);
}

export function reasonOf(error: unknown): string {
  switch ((error as NodeJS.ErrnoException).code) {
    case 'ENOENT':
      return 'there is no such file';
    case 'EACCES':
      return 'this user may not read it';
    case 'EISDIR':
      return 'it is a directory';
    default:
      return error instanceof Error ? error.message : String(error);
  }
}

function readBytes(path: string, spelled: string): Buffer {
  try {
    const stat = statSync(path);
    if (stat.isFile() && stat.size > MAX_FILE) throw new Error(`it is larger than ${MAX_FILE} bytes`);
    return readFileSync(path);
  } catch (error) {
    throw bad(`${spelled} ${show(path)}: must be a readable file, but ${reasonOf(error)}`);
  }
}

const KEYS_BY_NAME: ReadonlyMap<string, ConfigKey> = new Map(CONFIG_KEYS.map((key) => [key.name, key]));
const KEYS_BY_ENV: ReadonlyMap<string, ConfigKey> = new Map(CONFIG_KEYS.map((key) => [key.env, key]));

function fromFlags(
  flags: NonNullable<ConfigSources['flags']>,
  prefix: 'flag' | 'name',
  problems: Problems,
): Found[] {
  const found: Found[] = [];
  for (const [name, value] of Object.entries(flags)) {
    if (value === undefined) continue;
    const key = KEYS_BY_NAME.get(name);
    if (key === undefined)
      problems.add(unknown(name, name, nearest(name, KEYS_BY_NAME.keys()), 'see flowbus start --help'));
    else if (prefix === 'flag') found.push({ key, value, spelled: key.flag });
    else found.push({ key, value, spelled: name, isFromProgram: true });
  }
  return found;
}

function fromEnvironment(env: NonNullable<ConfigSources['env']>, problems: Problems): Found[] {
  const found: Found[] = [];
  for (const [name, value] of Object.entries(env)) {
    // Empty counts as unset, because compose files and shells turn a missing variable into an empty one.
    if (!name.startsWith('FLOWBUS_') || !value || isServiceLink(name, value)) continue;
    if ((OTHER_VARIABLES as readonly string[]).includes(name) || name.startsWith(MESSAGE_HEADER)) continue;
    const key = KEYS_BY_ENV.get(name);
    if (key === undefined) {
      const guess = nearest(
        name.slice('FLOWBUS_'.length),
        [...KEYS_BY_ENV.keys(), ...OTHER_VARIABLES].map(shortName),
      );
      problems.add(unknown(name, name, guess && `FLOWBUS_${guess}`, 'unset it, or see flowbus start --help'));
    } else found.push({ key, value, spelled: name });
  }
  return found;
}

function shortName(variable: string): string {
  return variable.slice('FLOWBUS_'.length);
}

/** Throws when the file as a whole cannot be read or parsed. */
function fromFile(path: string, spelled: string, problems: Problems): Found[] {
  const text = textOfFile(readBytes(path, spelled));
  const entries = text.replace(/^[ \t]*(?:#.*)?/gm, '').split(/[\r\n,]+/).length;
  if (entries > MAX_ENTRIES)
    throw bad(
      `${spelled} ${show(path)}: must be a file of settings, but it has more than ${MAX_ENTRIES} entries`,
    );
  let content: unknown;
  try {
    content = parseYaml(text).toJS({ mapAsMap: true });
  } catch (error) {
    const line = error instanceof YamlError ? ` line ${error.line}` : '';
    throw bad(`${path}${line}: must be YAML: ${reasonOf(error)}`);
  }
  if (content === null || content === undefined) return [];
  if (!(content instanceof Map))
    throw bad(`${path}: must be a mapping from settings to values, not ${show(content)}`);
  const found: Found[] = [];
  let unknowns = 0;
  for (const [name, value] of content as Map<unknown, unknown>) {
    const key = KEYS_BY_NAME.get(String(name));
    if (key === undefined) {
      if (++unknowns > MAX_UNKNOWN) continue;
      const guess = nearest(String(name).replace(/[-_]/g, ''), KEYS_BY_NAME.keys());
      problems.add(
        unknown(`${path}: ${show(name)}`, String(name), guess, 'see docs/settings.md for all settings'),
      );
    } else if (typeof value === 'string' && VARIABLE.test(value))
      problems.add(bad(`${path}: ${key.name}: variables are not replaced in a file; set ${key.env} instead`));
    else found.push({ key, value, spelled: `${path}: ${key.name}` });
  }
  if (unknowns > MAX_UNKNOWN)
    problems.add(bad(`${path}: ${unknowns - MAX_UNKNOWN} more keys are not settings`));
  return found;
}

/** Replaces the path of a secret file with the secret itself, so that the broker handles only one form. */
function readSecret(
  name: SecretName,
  values: Map<ConfigName, unknown>,
  origins: Map<ConfigName, string>,
): void {
  const file = `${name}File` as const;
  const path = values.get(file) as string | undefined;
  if (path === undefined) return;
  const spelled = origins.get(file) ?? file;
  const other = origins.get(name);
  if (other !== undefined) throw bad(`${spelled} ${show(path)}: must not be given together with ${other}`);
  values.delete(file);
  if (isOld(name) && !existsSync(path)) return;
  const text = textOfFile(readBytes(path, spelled));
  if (!isOld(name) || text !== '') values.set(name, parseSecret(name, text, `${spelled} ${show(path)}`));
}

/**
 * A line of a .env or YAML file. The `=` that pads base64 is no assignment. A generated secret may have a `=` or `:` behind
 * letters, so a name with small letters must be a likely one.
 */
const ASSIGNMENT =
  /^\s*(?:export )?(?:[A-Z][A-Z\d_]*|(?i:[\w.-]*(?:secret|key|token|password)))\s*[=:]\s*[^=\s]/;
const QUOTED = /^\s*["'].*["']\s*$/s;

/**
 * Returns the secret in the text of a file.
 * @param spelled how an error names the file
 * @throws FlowbusError BAD_CONFIG when the text is not a valid secret
 */
export function parseSecret(name: SecretName, text: string, spelled: string): string {
  if (ASSIGNMENT.test(text) || QUOTED.test(text))
    throw bad(`${spelled}: has quotes or a name before the secret; keep only the secret itself in the file`);
  const key = KEYS_BY_NAME.get(name) as ConfigKey;
  return parseValue({ key, value: text.replace(/\r?\n$/, ''), spelled }) as string;
}

/** An old secret is accepted only together with what replaces it. */
function refuseOldAlone(
  [former, name, ...others]: readonly [SecretName, SecretName, ...ConfigName[]],
  values: ReadonlyMap<ConfigName, unknown>,
  origins: ReadonlyMap<ConfigName, string>,
): void {
  if (!values.has(former) || [name, ...others].some((one) => values.has(one))) return;
  const flag = KEYS_BY_NAME.get(`${name}File`)?.flag;
  const spelled = origins.get(former) ?? origins.get(`${former}File`);
  throw bad(`${spelled}: must be given together with the new secret; set ${flag}`);
}

/** Each old secret, followed by the settings that can replace it. */
const REPLACED = [
  ['oldAuthSecret', 'authSecret', 'issuer', 'jwksFile', 'jwksUrl'],
  ['oldMeshSecret', 'meshSecret'],
] as const;
/** The settings that decide whether listening is safe. If one of them is invalid, that check is skipped. */
const SAFETY: readonly ConfigName[] = [
  'host',
  'authSecret',
  'authSecretFile',
  'issuer',
  'jwksFile',
  'jwksUrl',
  'allowUnauthenticated',
];
const MESH_SAFETY: readonly ConfigName[] = [
  'meshHost',
  'meshSecret',
  'meshSecretFile',
  'join',
  'mdns',
  'meshPort',
];
const REPLICATION: readonly ConfigName[] = ['replicas', 'dataDir', 'join', 'mdns', 'meshPort'];

function refuseUnsafe(config: BrokerConfig, spelledHost: string): void {
  if (needsTokens(config) || config.allowUnauthenticated || isLoopback(config.host)) return;
  throw new FlowbusError(
    'UNSAFE_LISTEN',
    `${spelledHost} ${show(config.host)}: agents beyond this machine could connect without a token; ` +
      'set --auth-secret-file or --jwks-file (and make tokens with `flowbus token`), or accept it with --allow-unauthenticated',
  );
}

function refuseOpenMesh(config: BrokerConfig, spelledHost: string): void {
  if (!isInMesh(config) || config.meshSecret !== undefined) return;
  const remedy = 'set --mesh-secret-file, the same for all nodes';
  if (!isLoopback(config.meshHost))
    throw bad(
      `${spelledHost} ${show(config.meshHost)}: anyone who reaches the mesh port could join the cluster; ${remedy}`,
    );
  if (needsTokens(config))
    throw bad(`the mesh has no secret, so a node that requires no tokens could join this one; ${remedy}`);
}

/** Each list has the settings that turn one protection on. */
const PROTECTIONS: readonly (readonly ConfigName[])[] = [
  ['authSecret', 'authSecretFile', 'issuer', 'jwksFile', 'jwksUrl'],
  ['meshSecret', 'meshSecretFile'],
  ['tlsCertFile', 'tlsKeyFile'],
  ['rightsFile'],
];

/** A script that has lost the value of such a variable must not start a node without that protection. */
function refuseEmptyProtections(
  env: NonNullable<ConfigSources['env']>,
  found: readonly Found[],
  problems: Problems,
): void {
  for (const names of PROTECTIONS) {
    const empty = names.map((name) => KEYS_BY_NAME.get(name)!.env).find((variable) => env[variable] === '');
    if (empty !== undefined && !found.some(({ key }) => names.includes(key.name)))
      problems.add(bad(`${empty}: is empty; give it a value, or unset it to run without this protection`));
  }
}

function refuseVagueAnnouncement({ announce, host }: BrokerConfig, spelled: string): void {
  if (announce !== 'auto' || (host !== '0.0.0.0' && host !== '::')) return;
  throw bad(`${spelled} auto: agents cannot connect to ${host}; give a URL such as wss://bus-1.example.com`);
}

/** Refuses `replicas: 2` without a cluster or a data directory, where every assured message would fail. */
function refuseLoneCopies(config: BrokerConfig, spelled: string): void {
  if (config.replicas === 1 || (config.dataDir !== undefined && isInMesh(config))) return;
  throw bad(
    `${spelled} ${config.replicas}: replicas need a cluster and a data directory; ` +
      'set --data-dir, and --join or --mesh-port',
  );
}

function refuseSmallPool({ payloadPool, maxMessage }: BrokerConfig, spelled: string): void {
  if (payloadPool >= maxMessage) return;
  throw bad(`${spelled}: the pool must hold the largest payload; raise it, or lower --max-message`);
}

function refuseShortArchive({ archiveAge, taskAge }: BrokerConfig, spelled: string): void {
  if (archiveAge >= taskAge) return;
  throw bad(`${spelled}: an id must find its task for all of taskAge; raise it, or lower --task-age`);
}

/** The empty tables take half of this. */
const SMALLEST_ARCHIVE = 128 * 1024;

function refuseTinyArchive({ archiveSize }: BrokerConfig, spelled: string): void {
  if (archiveSize === 0 || archiveSize >= SMALLEST_ARCHIVE) return;
  throw bad(
    `${spelled}: ${archiveSize} bytes hold no task, so all history would be deleted; give a unit, as in 20GiB, and at least 128KiB`,
  );
}

function refuseTwoKeySets(config: BrokerConfig, origins: ReadonlyMap<ConfigName, string>): void {
  if (config.jwksFile !== undefined && config.jwksUrl !== undefined)
    throw bad(`${origins.get('jwksUrl')}: must not be given together with ${origins.get('jwksFile')}`);
}

const PROVIDER: readonly ConfigName[] = ['issuer', 'jwksUrl', 'jwksCaFile', 'jwksTokenFile', 'tokenAudience'];

function checkProvider(config: BrokerConfig, origins: ReadonlyMap<ConfigName, string>): void {
  const { issuer = [], jwksFile, jwksUrl, tokenAudience } = config;
  const refuse = (name: ConfigName, problem: string): void => {
    if (origins.has(name)) throw bad(`${origins.get(name)}: ${problem}`);
  };
  if (tokenAudience === undefined) {
    if (hasPublicKeys(config))
      for (const name of ['issuer', 'jwksFile', 'jwksUrl'] as const)
        refuse(name, 'these keys may sign tokens for other services too; set --token-audience');
    if (config.otherAudiences.length > 0) refuse('otherAudiences', 'set --token-audience too');
  }
  if (issuer.length > 0) refuse('tokenIssuer', '--issuer checks iss already; give only one of them');
  if (jwksUrl !== undefined) return;
  if (issuer.length === 0 || jwksFile !== undefined)
    for (const name of ['jwksCaFile', 'jwksTokenFile'] as const)
      refuse(name, 'has no effect without --jwks-url, or --issuer without --jwks-file');
  // With the issuers in the wrong order, the token would go to a stranger.
  if (issuer.length > 1) refuse('jwksTokenFile', 'with several issuers, name its receiver with --jwks-url');
}

const TLS_FILES = ['tlsCertFile', 'tlsKeyFile'] as const;

function checkTlsFiles(config: BrokerConfig, origins: ReadonlyMap<ConfigName, string>): void {
  const [cert, key] = [origins.get('tlsCertFile'), origins.get('tlsKeyFile')];
  // A certificate without its key, or the reverse, must not leave the port without TLS.
  if ((cert === undefined) !== (key === undefined))
    throw bad(`${cert ?? key}: must be given together with ${cert ? '--tls-key-file' : '--tls-cert-file'}`);
  // A later error would print the path, and with it the key.
  for (const name of TLS_FILES)
    if (config[name]?.includes('-----BEGIN'))
      throw bad(`${origins.get(name)}: must be the path of a file, not its contents`);
}

/** Shrinks the defaults that are too large for the memory. Values that the user has `given` stay. */
function fitToMemory(config: Record<ConfigName, unknown>, given: ReadonlyMap<ConfigName, unknown>): void {
  const { memory, maxMessage } = config as BrokerConfig;
  const { bytes } = memoryLimit(memory);
  const { settings } = memoryPlanFor(bytes);
  const most = {
    ...settings,
    payloadPool: Math.max(settings.payloadPool, maxMessage),
    // The journal keeps the newest result, and the next task must fit beside it.
    journalSize: Math.max(settings.journalSize, Math.ceil(2.5 * maxMessage)),
  };
  config.memory = bytes;
  for (const name of Object.keys(most) as (keyof typeof most)[])
    if (!given.has(name)) config[name] = Math.min(config[name] as number, most[name]);
}

/** Raises the default limits of mailboxes and of the archive on a large disk. Values that the user has `given` stay. */
function fitToDisk(config: Record<ConfigName, unknown>, given: ReadonlyMap<ConfigName, unknown>): void {
  const { dataDir, journalSize, mailboxSize, archiveSize } = config as BrokerConfig;
  const disk = pagingDiskOf(dataDir);
  if (disk === null) return;
  if (!given.has('archiveSize')) config.archiveSize = Math.max(archiveSize, archiveOnDisk(disk));
  if (!given.has('journalSize')) config.journalSize = Math.max(journalSize, journalOnDisk(disk));
  if (!given.has('mailboxSize'))
    config.mailboxSize = Math.max(mailboxSize, Math.floor((config.journalSize as number) / 2));
}

function build(
  { found, complete }: Gathered,
  problems: Problems,
  { defaultDataDir, ignoresMesh }: ConfigSources = {},
): BrokerConfig {
  const values = new Map<ConfigName, unknown>();
  const origins = new Map<ConfigName, string>();
  const wrong = new Set<ConfigName>();
  for (const one of found) {
    const { name } = one.key;
    // Check overridden values too. Otherwise they would fail later, when the override is removed.
    const value = problems.attempt(() => parseValue(one));
    if (value === undefined) wrong.add(name);
    if (origins.has(name)) continue;
    if (value !== undefined) values.set(name, value);
    origins.set(name, one.spelled);
  }
  const before = problems.count;
  for (const name of SECRET_NAMES) problems.attempt(() => readSecret(name, values, origins));
  if (complete && problems.count === before)
    for (const pair of REPLACED) problems.attempt(() => refuseOldAlone(pair, values, origins));
  const config = {} as Record<ConfigName, unknown>;
  for (const key of CONFIG_KEYS)
    config[key.name] = values.has(key.name) ? values.get(key.name) : key.fallback();
  fitToMemory(config, values);
  // A shorter grace would refuse a token that is still valid by the provider's clock.
  if (values.has('issuer') && !values.has('expiryGrace')) config.expiryGrace = PROVIDER_TOLERANCE * 1000;
  if (!values.has('archiveAge'))
    config.archiveAge = Math.max(config.archiveAge as number, config.taskAge as number);
  config.dataDir ??= defaultDataDir?.(config.port as number);
  fitToDisk(config, values);
  const known = (names: readonly ConfigName[]): boolean => !names.some((name) => wrong.has(name));
  if (complete && problems.count === before) {
    const whole = config as BrokerConfig;
    if (known(SAFETY)) problems.attempt(() => refuseUnsafe(whole, origins.get('host') ?? '--host'));
    problems.attempt(() => refuseTwoKeySets(whole, origins));
    if (known(PROVIDER)) problems.attempt(() => checkProvider(whole, origins));
    problems.attempt(() => refuseVagueAnnouncement(whole, origins.get('announce') ?? '--announce'));
    if (known(TLS_FILES)) problems.attempt(() => checkTlsFiles(whole, origins));
    if (!ignoresMesh && known(MESH_SAFETY))
      problems.attempt(() => refuseOpenMesh(whole, origins.get('meshHost') ?? '--mesh-host'));
    if (known(['payloadPool', 'maxMessage']))
      problems.attempt(() => refuseSmallPool(whole, origins.get('payloadPool') ?? '--payload-pool'));
    if (known(['archiveAge', 'taskAge']))
      problems.attempt(() => refuseShortArchive(whole, origins.get('archiveAge') ?? '--archive-age'));
    if (known(['archiveSize']))
      problems.attempt(() => refuseTinyArchive(whole, origins.get('archiveSize') ?? '--archive-size'));
    if (known(REPLICATION))
      problems.attempt(() => refuseLoneCopies(whole, origins.get('replicas') ?? '--replicas'));
  }
  problems.throwIfAny();
  return Object.freeze(config as BrokerConfig);
}

interface Gathered {
  /** In order of precedence, highest first. */
  readonly found: readonly Found[];
  /** False when a source could not be read, so settings may be missing. */
  readonly complete: boolean;
}

function gather({ flags = {}, env = {}, file }: ConfigSources, problems: Problems): Gathered {
  const found = [...fromFlags(flags, 'flag', problems), ...fromEnvironment(env, problems)];
  const path = file ?? (env.FLOWBUS_CONFIG || undefined);
  if (path === undefined) return { found, complete: true };
  const spelled = file === undefined ? 'FLOWBUS_CONFIG' : '--config';
  const inFile = problems.attempt(() => fromFile(path, spelled, problems));
  return { found: [...found, ...(inFile ?? [])], complete: inFile !== undefined };
}

/**
 * Loads the configuration from all sources. Each problem is one line that names the setting as the user
 * spelled it, the value, and the allowed values.
 * @throws ConfigError with all problems. Its code is BAD_CONFIG, or UNSAFE_LISTEN if the only problem is a
 * non-loopback `host` without tokens or `allowUnauthenticated`.
 */
export function loadConfig(sources: ConfigSources): BrokerConfig {
  const problems = new Problems();
  const gathered = gather(sources, problems);
  if (gathered.complete) refuseEmptyProtections(sources.env ?? {}, gathered.found, problems);
  return build(gathered, problems, sources);
}

/** Returns the raw value of a setting, or undefined. `sources` must have passed `loadConfig`. */
function givenIn(sources: ConfigSources, name: ConfigName): unknown {
  const { found } = gather(sources, new Problems());
  return found.find(({ key }) => key.name === name)?.value;
}

/** Returns the absolute paths of the secret files. `sources` must have passed `loadConfig`. */
export function secretFilesOf(sources: ConfigSources): SecretPaths {
  const paths: Partial<Record<SecretName, string>> = {};
  for (const name of SECRET_NAMES) {
    const file = givenIn(sources, `${name}File`);
    if (file !== undefined) paths[name] = resolve(String(file));
  }
  return paths;
}

/** Whether the user named the node. `sources` must have passed `loadConfig`. */
export function isNamed(sources: ConfigSources): boolean {
  return givenIn(sources, 'node') !== undefined;
}

/** The settings that the user has set. `sources` must have passed `loadConfig`. */
export function givenSettings(sources: ConfigSources): ConfigName[] {
  return gather(sources, new Problems()).found.map(({ key }) => key.name);
}

/**
 * Builds a validated configuration from `settings` and the defaults, for programs that start a node
 * themselves. It reads no environment and no configuration file.
 * @throws ConfigError like `loadConfig`
 */
export function makeConfig(settings: Partial<BrokerConfig> = {}): BrokerConfig {
  const problems = new Problems();
  return build({ found: fromFlags(settings, 'name', problems), complete: true }, problems);
}
