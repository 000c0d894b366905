/**
 * What a node tells the others about its settings and its certificate, so that `flowbus cluster check` can compare them.
 * Secrets travel as digests, and only over the mesh. Clients learn no more than which nodes have the same secret.
 */
import { createHmac, hash, X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import { isDeepStrictEqual } from 'node:util';
import { type Contradiction, contradictionsOf, hostOf } from '../../../lib/config/contradictions.js';
import { type BrokerConfig, CONFIG_KEYS, type ConfigName } from '../../../lib/config/keys.js';
import { meshSecretsOf, signingSecretOf } from '../../../lib/config/secrets.js';
import { formatSize } from '../../../lib/config/units.js';
import type { NodeSetup } from '../../../lib/mesh.js';
import type { PublicKey } from '../../../lib/security/public-keys.js';
import type { RightsFile } from '../../../lib/security/rights-file.js';
import { parseAddress } from '../../../lib/wire/addresses.js';

/** A setup as it travels between nodes. */
export interface ToldSetup extends NodeSetup {
  /** A digest of each secret, or `none`. */
  readonly secrets: Readonly<Record<string, string>>;
}

export interface SetupSources {
  readonly config: BrokerConfig;
  /** The settings that the user has set. */
  readonly given?: readonly string[] | undefined;
  readonly announce?: string | undefined;
  /** PEM, and the validity of each certificate in it. */
  readonly certificate?: { readonly cert: string; readonly validities: readonly Validity[] };
  /** The keys of the first issuer, or of `jwksFile`. */
  readonly keys?: readonly PublicKey[] | null;
}

type Validity = NonNullable<NodeSetup['certificate']>;

/** If one of these differs, the outcome of a call depends on the node that the agent has reached. */
const OF_EVERY_NODE: readonly ConfigName[] = [
  'maxPayload',
  'maxMessage',
  'maxSubscriptions',
  'history',
  'failoverAfter',
  'issuer',
  'tokenAudience',
  'otherAudiences',
  'tokenIssuer',
  'agentNameClaim',
  'manyAgents',
  'rightsClaim',
];
/** If one of these differs, a mailbox behaves differently after it has moved to another node. */
const OF_HOMES: readonly ConfigName[] = [
  'fsync',
  'mailboxAge',
  'taskAge',
  'archiveAge',
  'deadLetterAge',
  'taskDepth',
  'lease',
  'retryBase',
  'retryCap',
  'maxAttempts',
  'poisonAfter',
];
/** Their defaults follow the memory or the disk, so all defaults count as equal. */
const OF_MACHINES = ['mailboxSize', 'journalSize', 'archiveSize'] as const;
/** Characters of a value. With this limit a setup stays below 4 KiB. */
const MAX_VALUE = 80;
const NONE = 'none';

/** Rights files that differ only in comments, layout or encoding have the same digest. */
export function digestOf(value: RightsFile | string): string {
  return hash('sha256', JSON.stringify(value), 'hex').slice(0, 16);
}

function shortened(text: string): string {
  return text.length <= MAX_VALUE ? text : `${text.slice(0, MAX_VALUE - 20)}... ${digestOf(text)}`;
}

function digestOfSecret(secret: string | undefined): string {
  if (secret === undefined) return NONE;
  return createHmac('sha256', secret).update('flowbus setup').digest('hex').slice(0, 16);
}

function settingsOf({ config, given, keys }: SetupSources): Record<string, string> {
  const names = config.dataDir === undefined ? OF_EVERY_NODE : [...OF_EVERY_NODE, ...OF_HOMES];
  const settings: Record<string, string> = {};
  for (const { name, kind } of CONFIG_KEYS.filter(({ name }) => names.includes(name))) {
    const value = config[name];
    // In these two lists, the order means nothing.
    const plain = name === 'history' || name === 'otherAudiences' ? config[name].toSorted() : value;
    settings[name] = value === undefined ? NONE : shortened(kind.format(plain));
  }
  if (config.dataDir !== undefined && given !== undefined)
    for (const name of OF_MACHINES)
      settings[name] = given.includes(name) ? formatSize(config[name]) : 'the default';
  // Fetched keys are left out, because each node fetches them at another time.
  if (config.jwksFile === undefined) settings.jwksFile = NONE;
  else if (keys)
    settings.jwksFile = `keys ${digestOf(String(keys.map((key) => JSON.stringify(key)).sort()))}`;
  return settings;
}

function unlistedHost({ announce = '', certificate }: SetupSources): Contradiction[] {
  const url = parseAddress(announce);
  if (url?.protocol !== 'wss:' || certificate === undefined) return [];
  const host = hostOf(url);
  const own = new X509Certificate(certificate.cert);
  if ((isIP(host) ? own.checkIP(host) : own.checkHost(host)) !== undefined) return [];
  const message = `the certificate does not list the announced host ${host}, so agents refuse it: change the certificate or announce`;
  return [{ setting: 'announce', message }];
}

export function setupOf(sources: SetupSources): ToldSetup {
  const { config, certificate } = sources;
  return {
    settings: settingsOf(sources),
    secrets: {
      authSecret: digestOfSecret(signingSecretOf(config)),
      meshSecret: digestOfSecret(meshSecretsOf(config)[0]),
      jwksUrl: digestOfSecret(config.jwksUrl),
    },
    contradictions: [...contradictionsOf(config), ...unlistedHost(sources)],
    // An authority of the chain may end before the node's own certificate.
    ...(certificate && { certificate: certificate.validities.toSorted((a, b) => a.end - b.end)[0] }),
  };
}

/** Whether two nodes accept the same tokens and calls. */
export function servesAlike(a: ToldSetup, b: ToldSetup): boolean {
  const isSame = (name: string): boolean => a.settings[name] === b.settings[name];
  return OF_EVERY_NODE.every(isSame) && isSame('jwksFile') && isDeepStrictEqual(a.secrets, b.secrets);
}

/**
 * Returns a function that prepares the setups of one answer for a client. It numbers the different values of each secret,
 * because a digest would let its reader test guesses.
 */
export function secretHider(): (setup: ToldSetup) => NodeSetup {
  const seen = new Map<string, string[]>();
  const labelOf = (name: string, digest: string): string => {
    if (digest === NONE) return NONE;
    const digests = seen.get(name) ?? [];
    if (!digests.includes(digest)) seen.set(name, [...digests, digest]);
    return `secret ${seen.get(name)!.indexOf(digest) + 1}`;
  };
  return ({ settings, secrets, contradictions, certificate }) => {
    const labels = Object.entries(secrets).map(([name, digest]) => [name, labelOf(name, digest)]);
    return {
      settings: { ...settings, ...Object.fromEntries(labels) },
      contradictions,
      ...(certificate && { certificate }),
    };
  };
}
