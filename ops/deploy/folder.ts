/**
 * The operator's folder of one cluster:
 *
 *   cluster.yaml      its hosts and settings, see cluster-file.ts
 *   ca.pem            the authorities that agents trust
 *   env, agents.env   the variables for an operator's commands, and for agents
 *   lost-NODE         marks a host that was declared lost
 *   secrets/          the two secrets, the authority's key, the hosts' certificates, and the operator's token
 */
import { randomBytes, X509Certificate } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { reasonOf } from '../../lib/config/load.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { issueToken } from '../../lib/security/token.js';
import { textOfFile } from '../../lib/wire/text.js';
import { shellWord } from '../cli/text.js';
import { newAuthority, newCertificate } from './certificates.js';
import {
  type ClusterFile,
  draftClusterFile,
  type Host,
  nodeNameOf,
  readClusterFile,
} from './cluster-file.js';

export const SECRETS = ['auth-secret', 'mesh-secret'] as const;
export type Secret = (typeof SECRETS)[number];

const DAY = 86_400_000;
/** A certificate is renewed this long before its end. */
const RENEWAL = 180 * DAY;
const TOKEN_LIFE = 365 * DAY;
const DEFAULT_PORT = 8081;
const ALL = ['**'];
/** It is no agentId. So each command gets a name of its own, and several can use the token at once. */
export const OPERATOR_SUBJECT = 'operator@flowbus.deploy';
export const OPERATOR = {
  admin: true,
  publish: ALL,
  subscribe: [...ALL, '_agent.*', '_capability.*'],
  groups: ['*'],
  send: { agents: ['*'], capabilities: ['*'] },
  capabilities: ['*'],
  quotas: ['*'],
  resolve: ['*'],
};

const newSecret = (): string => `${randomBytes(48).toString('base64url')}\n`;

/** Its name in secrets/. */
export const certificateFileOf = ({ name }: Host): string => `host-${nodeNameOf(name)}.pem`;

export class Folder {
  readonly path: string;
  readonly file: ClusterFile;

  /** Throws BAD_CONFIG. */
  constructor(path: string) {
    this.path = resolve(path);
    this.file = readClusterFile(join(path, 'cluster.yaml'));
  }

  /** `destinations` are those of ssh. Throws BAD_OPTION. */
  static async create(path: string, destinations: readonly string[]): Promise<Folder> {
    const id = `c${randomBytes(6).toString('hex')}`;
    const draft = draftClusterFile(id, destinations);
    try {
      mkdirSync(path, { recursive: true });
      if (readdirSync(path).length > 0) throw new Error('it is not empty');
      mkdirSync(join(path, 'secrets'), { mode: 0o700 });
    } catch (error) {
      throw new FlowbusError(
        'BAD_OPTION',
        `--dir must name a new folder, and ${path} cannot be used: ${describe(error)}`,
      );
    }
    writeFileSync(join(path, '.gitignore'), '/secrets/\n/env\n/agents.env\n*.key\n*key.pem\n');
    writeFileSync(join(path, 'cluster.yaml'), draft);
    const folder = new Folder(path);
    const authority = await newAuthority(id);
    folder.#writeSecret('authority.pem', authority);
    writeFileSync(join(path, 'ca.pem'), new X509Certificate(authority).toString());
    for (const secret of SECRETS) folder.#writeSecret(secret, newSecret());
    for (const host of folder.file.hosts) await folder.renewCertificate(host);
    await folder.writeEnvironment();
    return folder;
  }

  get port(): number {
    return Number(this.file.settings.port ?? DEFAULT_PORT);
  }

  urlOf({ name }: Host): string {
    return `wss://${name}:${this.port}`;
  }

  /** Throws BAD_CONFIG. */
  read(name: string): string {
    const path = resolve(this.path, name);
    try {
      return textOfFile(readFileSync(path));
    } catch (error) {
      throw new FlowbusError('BAD_CONFIG', `${path} cannot be read, because ${reasonOf(error)}`);
    }
  }

  /** Reads a file of secrets/. A copy from a password manager may have lost its last line end. Throws BAD_CONFIG. */
  secret(name: string): string {
    return `${this.read(`secrets/${name}`).trimEnd()}\n`;
  }

  /** Returns null if there is no such file in secrets/. */
  findSecret(name: string): string | null {
    return existsSync(join(this.path, 'secrets', name)) ? this.secret(name) : null;
  }

  #writeSecret(name: string, text: string): void {
    const path = join(this.path, 'secrets', name);
    writeFileSync(`${path}.new`, text, { mode: 0o600 });
    renameSync(`${path}.new`, path);
  }

  /** Whether the host has no certificate of the user's, and lacks one of ours that lasts. */
  needsCertificate(host: Host): boolean {
    if (host.cert !== undefined) return false;
    const pem = this.findSecret(certificateFileOf(host));
    return pem === null || Date.parse(new X509Certificate(pem).validTo) < Date.now() + RENEWAL;
  }

  async renewCertificate(host: Host): Promise<void> {
    const authority = this.read('secrets/authority.pem');
    this.#writeSecret(certificateFileOf(host), await newCertificate(authority, host.name));
  }

  /**
   * Replaces the secret, and keeps its value as `old-NAME`. During an unfinished rotation it changes nothing and returns
   * false, because agents may still use the old secret.
   */
  changeSecret(secret: Secret): boolean {
    if (this.isChanging(secret)) return false;
    this.#writeSecret(`old-${secret}`, this.secret(secret));
    this.#writeSecret(secret, newSecret());
    return true;
  }

  /** Whether a rotation of the secret is unfinished. */
  isChanging(secret: Secret): boolean {
    const old = this.findSecret(`old-${secret}`);
    return old !== null && old !== this.secret(secret);
  }

  dropOld(secret: Secret): void {
    rmSync(join(this.path, 'secrets', `old-${secret}`), { force: true });
  }

  /** Whether the host was declared lost, and has not started anew since. The cluster refuses its old data directory. */
  isLost({ node }: Host): boolean {
    return existsSync(join(this.path, `lost-${node}`));
  }

  setLost({ name, node }: Host, isLost: boolean): void {
    const path = join(this.path, `lost-${node}`);
    if (isLost) writeFileSync(path, `${name} was declared lost, and may return only without its data.\n`);
    else rmSync(path, { force: true });
  }

  token(expiresIn: number): Promise<string> {
    const secret = this.read('secrets/auth-secret').trimEnd();
    return issueToken(secret, OPERATOR_SUBJECT, { expiresIn, grant: OPERATOR });
  }

  /** Also renews the operator's token. */
  async writeEnvironment(): Promise<void> {
    this.#writeSecret('operator.token', await this.token(TOKEN_LIFE));
    const urls = this.file.hosts.map((host) => this.urlOf(host)).join();
    const at = (name: string): string => shellWord(join(this.path, name));
    const forAgents = `export FLOWBUS_URL=${urls}\nexport FLOWBUS_CA_FILE=${at('ca.pem')}\n`;
    writeFileSync(
      join(this.path, 'agents.env'),
      `# On another machine, adjust the path of ca.pem.\n# An agent also needs a token, from "flowbus token NAME --capability WORK --expires 90d".\n# The command line and Python read these variables. In TypeScript, pass their values to connect().\n${forAgents}`,
    );
    writeFileSync(
      join(this.path, 'env'),
      `${forAgents}export FLOWBUS_TOKEN_FILE=${at('secrets/operator.token')}\nexport FLOWBUS_AUTH_SECRET_FILE=${at('secrets/auth-secret')}\n`,
    );
  }
}
