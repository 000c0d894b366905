/** What the commands share: the survey of the hosts, the way to their nodes, and the wait for them. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { CommandError, Exit, type Failure, failureOf } from '../cli/exit.js';
import { HttpClient } from '../cli/http-client.js';
import type { Output } from '../cli/output.js';
import { escapeControl } from '../cli/text.js';
import type { Host } from './cluster-file.js';
import type { Folder } from './folder.js';
import type { Facts } from './on-host.js';
import { checkFiles, checkFit, portsOf } from './plan.js';
import type { Release } from './release.js';
import { ask, checkComplete, type Endpoint, Lack, lackAfter, viewOf } from './safe-stop.js';
import { onHost, type Remote } from './ssh.js';

const PROGRAM = fileURLToPath(new URL('../cli/main.js', import.meta.url));
/** The token of one command lasts this long (ms). */
const COMMAND_TOKEN_LIFE = 86_400_000;

export interface DeployedNode extends Endpoint {
  readonly host: Host;
}

/** Runs `work` for all at once, and lets each end. Then it throws one error that names every failure. */
export async function forAll<T, R>(
  all: readonly T[],
  work: (one: T, index: number) => Promise<R>,
): Promise<R[]> {
  const outcomes = await Promise.allSettled(all.map(work));
  const errors = new Set(outcomes.flatMap((one) => (one.status === 'rejected' ? [one.reason] : [])));
  if (errors.size > 0) throw new CommandErrors([...errors].map(failureOf).flatMap((one) => one.parts ?? one));
  return outcomes.map((one) => (one as PromiseFulfilledResult<R>).value);
}

/** Ends a program of a host after the `transfer` from or to it. A failure on one side breaks the other too, so it names both. */
export async function endAfter(transfer: Promise<void>, remote: Remote): Promise<void> {
  const end = (): Promise<void> => remote.end();
  await forAll([transfer, transfer.then(end, end)], (side) => side);
}

/** Throws unless systemd runs the node of this host. */
export function checkRunning({ name }: Host, { service }: Facts): void {
  if (service !== 'stopped') return;
  const remedy = `Start it with "flowbus deploy apply". If it will never run again, run "flowbus deploy remove ${name} --lost".`;
  throw new CommandError(Exit.failed, 'CLUSTER_INCOMPLETE', `${name} runs no node`, remedy);
}

class CommandErrors extends CommandError {
  override readonly failure: Failure;

  constructor(parts: readonly Failure[]) {
    const [{ exit, code, remedy }] = parts;
    super(exit, code, parts.map(({ what }) => what).join('; '), remedy);
    this.failure = { exit, code, what: this.message, remedy, parts };
  }
}

export class Deployment {
  readonly folder: Folder;
  readonly ports: number[];
  /** How long the cluster may take to become complete (ms). */
  readonly timeout: number;
  readonly #output: Output;

  constructor(folder: Folder, output: Output, timeout: number) {
    this.folder = folder;
    this.ports = portsOf(folder);
    this.timeout = timeout;
    this.#output = output;
  }

  readonly say = (message: string): void => {
    const output = this.#output;
    output.line(output.isJson ? JSON.stringify({ event: 'progress', message }) : escapeControl(message));
  };

  /** Checks the folder and all hosts, and changes nothing. */
  async survey(): Promise<Facts[]> {
    const { hosts } = this.folder.file;
    await checkFiles(this.folder);
    const all = await forAll(hosts, async (host) => {
      const peers = hosts.filter((other) => other !== host).map(({ name }) => name);
      const facts = await onHost(host, 'facts', { ports: this.ports, peers });
      checkFit(this.folder, host, facts, this.ports);
      return facts;
    });
    await this.#refuseUnlisted(hosts.filter((_, i) => all[i].service === 'ready'));
    return all;
  }

  /** A restart would not wait for the copies of a node that the file lacks, and a rotation would lock that node out. */
  async #refuseUnlisted(readyHosts: readonly Host[]): Promise<void> {
    const listed = this.folder.file.hosts.map(({ node }) => node);
    const view = await Promise.any((await this.nodes(readyHosts)).map(viewOf)).catch(() => []);
    const unlisted = view.find(({ node, state }) => state === 'alive' && !listed.includes(node));
    if (unlisted)
      throw new CommandError(
        Exit.failed,
        'HOST_UNLISTED',
        `the node ${escapeControl(unlisted.node)} runs in the cluster, but cluster.yaml lacks it`,
        'Put its host back into the file. To take a host out, run "flowbus deploy remove HOST".',
      );
  }

  /** Gives the host this release, unless it has it. Its node stays as it is. */
  async install(release: Release, host: Host, facts: Facts): Promise<void> {
    if (facts.releases.includes(release.name)) return;
    const { id: cluster } = this.folder.file;
    const archive = await release.archiveFor(facts.platform);
    const deployed = facts.deployed?.cluster === cluster ? facts.deployed : { cluster, ports: this.ports };
    await onHost(host, 'install', { release: release.name, archive, deployed });
    this.say(`${host.name} has ${release.name}`);
  }

  async nodes(hosts = this.folder.file.hosts): Promise<DeployedNode[]> {
    const { folder } = this;
    const access = { token: await folder.token(COMMAND_TOKEN_LIFE), caFile: join(folder.path, 'ca.pem') };
    return hosts.map((host) => ({
      host,
      name: host.name,
      client: new HttpClient({ ...access, url: [folder.urlOf(host)] }),
    }));
  }

  async awaitComplete(nodes: readonly DeployedNode[]): Promise<void> {
    const lack = await lackAfter(this.timeout, () => checkComplete(nodes));
    if (lack === null) return;
    const lacks = await Promise.all(
      nodes.map((node) =>
        ask(node, 'GET', '/readyz').then(
          () => null,
          (error: Lack) => error,
        ),
      ),
    );
    // A silent node comes first, because the others may be unready for the lack of it.
    const blamed = nodes.find((_, i) => lacks[i] && !lacks[i].status) ?? nodes.find((_, i) => lacks[i]);
    await this.failWithLog(new Lack(`the cluster is not complete: ${lack.message}`), blamed?.host);
  }

  /** Ends the command, and shows the log of the host that is to blame. */
  async failWithLog({ message }: Lack, host?: Host): Promise<never> {
    const log = host && (await onHost(host, 'log', {}).catch((error: Error) => error.message));
    if (host) for (const line of [`the log of ${host.name}:`, ...log!.split('\n')]) this.say(line);
    const remedy = `Fix that, and run the command again. If the node runs, check that this machine reaches its port ${this.ports[0]}, and the other hosts its port ${this.ports[1]}.`;
    throw new CommandError(Exit.failed, 'CLUSTER_INCOMPLETE', escapeControl(message), remedy);
  }

  /** Runs another command of flowbus against one node, with its own output. Resolves with whether it has succeeded. */
  async runCommand(host: Host, ...words: string[]): Promise<boolean> {
    const { folder } = this;
    const output = this.#output;
    const env = {
      ...process.env,
      FLOWBUS_URL: folder.urlOf(host),
      FLOWBUS_CA_FILE: join(folder.path, 'ca.pem'),
      FLOWBUS_TOKEN: await folder.token(COMMAND_TOKEN_LIFE),
      FLOWBUS_TOKEN_FILE: '',
    };
    await output.end();
    const all = [PROGRAM, ...words, ...(output.isJson ? ['--json'] : [])];
    const [code] = await once(spawn(process.execPath, all, { env, stdio: 'inherit' }), 'exit');
    return code === 0;
  }
}
