/** Three nodes that begin with the last release. They have TLS, tokens and a mesh secret, as deployed ones do. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { getCACertificates, setDefaultCACertificates } from 'node:tls';
import type { Agent } from '../../lib/client/index.js';
import { type MailboxPage, type MailboxSummary, mailboxName } from '../../lib/mailbox.js';
import type { issueToken } from '../../lib/security/token.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { PATIENT } from '../chaos/proxied-cluster.js';
import { Agents, call } from '../integration/any-release.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { USUAL } from '../integration/security/secured.js';
import { Authority } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import type { Release } from './last-release.js';

const NAMES = ['a', 'b', 'c'];
const SECRET = 's'.repeat(32);
/** An admin sees a payload only if it may also subscribe to it. */
const OPERATOR = { admin: true, subscribe: ['**', '_capability.*'] };

export class OldCluster {
  readonly nodes: Member[] = [];
  readonly #old: Release;
  readonly #runs: Run[] = [];
  readonly #agents = new Agents();
  readonly #authority = new Authority();
  #serial = 0;

  constructor(old: Release) {
    this.#old = old;
  }

  async start(...flags: string[]): Promise<void> {
    // `fetch` has no option for an authority.
    setDefaultCACertificates([...getCACertificates(), this.#authority.ca]);
    const [dir, ports] = [tempDir('upgrade'), await Promise.all(NAMES.map(freePort))];
    for (const [i, name] of NAMES.entries()) {
      const { tlsCertFile, tlsKeyFile } = this.#authority.issue().files;
      const node = new Member(
        dir,
        this.#runs,
        name,
        ...[`--data-dir=${name}`, '--resume-window=5s', `--mesh-port=${ports[i]}`],
        ...ports.toSpliced(i, 1).map((port) => `--join=127.0.0.1:${port}`),
        ...[`--tls-cert-file=${tlsCertFile}`, `--tls-key-file=${tlsKeyFile}`],
        ...flags,
      );
      node.env = { FLOWBUS_AUTH_SECRET: SECRET, FLOWBUS_MESH_SECRET: SECRET.toUpperCase() };
      node.program = this.#old.program;
      node.token = await this.#tokenFor('operator', { grant: OPERATOR });
      this.nodes.push(node);
    }
    await Promise.all(this.nodes.map((node) => node.start()));
    await this.untilWhole();
  }

  async stop(): Promise<void> {
    await this.#agents.close();
    await endAll(this.#runs);
  }

  /** The agent's name begins with `role`, and the last release has made its token. */
  async join(role: string, nodes: readonly Member[], release: { sdk?: string } = this.#old): Promise<Agent> {
    const name = `${role}-${this.#serial++}`;
    const access = { ca: this.#authority.ca, token: await this.#tokenFor(name, { grant: USUAL }) };
    return this.#agents.join({ sdk: release.sdk }, nodes, name, access);
  }

  /** Runs `flowbus cluster` of this release against the node. */
  async command(node: Member, ...args: string[]): Promise<void> {
    const access = [`--token=${node.token}`, `--ca-file=${this.#authority.caFile}`];
    const command = new Command(['cluster', ...args, ...access], node.url);
    assert.equal(await command.exit(), 0, command.out + command.err);
  }

  /** Waits until any node may stop. */
  async untilWhole(): Promise<void> {
    await Promise.all(this.nodes.map((node) => this.command(node, 'wait', `--nodes=${NAMES.length}`)));
  }

  async shutDown(node: Member): Promise<void> {
    node.run!.child.kill('SIGTERM');
    assert.equal(await node.run!.ended, 0, node.run!.err);
  }

  /** Stops the node, and starts it with this release. */
  async upgrade(node: Member): Promise<void> {
    await this.shutDown(node);
    node.program = undefined;
    await node.start();
  }

  /** Three new capabilities whose mailboxes get this home and this copy. */
  capabilitiesOn(home: Member, copy: Member): string[] {
    const others = NAMES.filter((name) => name !== home.name);
    const found: string[] = [];
    while (found.length < 3) {
      const capability = `skill-${this.#serial++}`;
      const mailbox = `capability:${capability}`;
      const copyName = mailboxName('copy', home.name, mailbox);
      if (heaviest(mailbox, NAMES) === home.name && heaviest(copyName, others) === copy.name)
        found.push(capability);
    }
    return found;
  }

  /** Waits until `node` lists the mailboxes of these capabilities, and `isRight` holds for each. */
  async untilMailboxes(
    node: Member,
    capabilities: readonly string[],
    isRight: (mailbox: MailboxSummary) => boolean,
  ): Promise<void> {
    let found: MailboxSummary[] = [];
    await until(
      () => `${isRight} for ${capabilities}: ${JSON.stringify(found)}`,
      async () => {
        const { mailboxes } = await call<MailboxPage>(node, '/v1/mailboxes?limit=500');
        found = mailboxes.filter(({ name }) => capabilities.includes(name.replace('capability:', '')));
        return found.length === capabilities.length && found.every(isRight);
      },
      PATIENT,
    );
  }

  /** The last lines of each node's log, without those about a busy machine. */
  get logs(): string {
    const linesOf = ({ run }: Member) => run!.err.split('\n').filter((line) => !line.includes('a turn took'));
    return this.nodes.flatMap((node) => linesOf(node).slice(-12)).join('\n');
  }

  async #tokenFor(name: string, options?: Parameters<typeof issueToken>[2]): Promise<string> {
    const issue: typeof issueToken = (await import(join(this.#old.tree, 'dist/lib/security/token.js')))
      .issueToken;
    return issue(SECRET, name, options);
  }
}
