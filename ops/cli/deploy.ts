/** The options and help of `flowbus deploy`. Its work is in ops/deploy/, which only these commands load. */
import { Argument, type Command } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import type { ApplyOptions } from '../deploy/apply.js';
import type { Deployment } from '../deploy/deployment.js';
import type { Removal } from '../deploy/remove.js';
import type { Rotatable } from '../deploy/rotate.js';
import { EXIT_HELP, Exit } from './exit.js';
import { parseWait, refuseClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl, shellWord } from './text.js';

const DEFAULT_DIR = 'flowbus-cluster';
const DEFAULT_TIMEOUT = 120_000;
const ROTATABLE: readonly Rotatable[] = ['mesh', 'tokens', 'certificates'];

interface Options {
  readonly dir: string;
  readonly timeout?: number;
}

const help = (text: string, ...examples: string[]): string =>
  `\n${text}\n\nExamples:\n${examples.map((example) => `  flowbus deploy ${example}\n`).join('')}${EXIT_HELP}`;

const INIT = 'init bus-1 bus-2 bus-3';
const HOSTS = `A host needs Linux with systemd, Node.js 26 or later, and ssh as root or with sudo, both without a prompt.`;
const APPLY = `The command checks all hosts, shows its plan, and then carries it out. It installs the release that runs it.
Nodes restart one at a time, once copies and standbys are whole. It stops at a node that does not return, and shows its log.
It is safe to repeat and to interrupt.`;
const REMOVE = `The node first moves its mailboxes to the others. Its data directory stays, and its secrets are deleted.
--lost is for a host that will never return. That cannot be undone.`;
const ROTATE = `No node restarts. Tokens of the old secret work until you run the command with --finish.
--stolen ends the connections, schedules and links of the present secret and the old one. With --finish, only of the old one.
Certificates keep their authority. Replace the files of your own certificates, and run "flowbus deploy apply".`;
const BACKUP = `The backup has all that was confirmed before the command began. The nodes pause together for a moment, at most a second.
Each host needs room for a copy of its data. The backup has neither cluster.yaml nor secrets/.`;
const RESTORE = `The command sends each host its backup, stops all nodes, and starts them on the restored data.
It deletes nothing: the former data stays on each host, in /var/lib/flowbus/before-restore-TIME. It is safe to repeat.`;

async function init(hosts: string[], { dir }: Options, output: Output): Promise<void> {
  const { Folder } = await import('../deploy/folder.js');
  const { path } = await Folder.create(dir, hosts);
  if (output.isJson) output.line(JSON.stringify({ event: 'created', path }));
  else {
    const next = `flowbus deploy apply${dir === DEFAULT_DIR ? '' : ` --dir ${shellWord(dir)}`}`;
    output.line(escapeControl(`created ${path}. Keep a copy of its folder secrets/, which git ignores`));
    output.line(escapeControl(`Look at its cluster.yaml, and then run: ${next}`));
  }
}

async function open({ dir, timeout = DEFAULT_TIMEOUT }: Options, output: Output): Promise<Deployment> {
  const { Folder } = await import('../deploy/folder.js');
  const { Deployment } = await import('../deploy/deployment.js');
  return new Deployment(new Folder(dir), output, timeout);
}

export function addDeploy(program: Command, output: Output, done: (exit: Exit) => void): void {
  const deploy = program
    .command('deploy')
    .summary('run a cluster on your machines')
    .description('Install, change and upgrade a cluster on Linux machines, over ssh.')
    .configureHelp({ showGlobalOptions: false })
    .hook('preAction', (self) => refuseClientOptions(self))
    .hook('postAction', () => done(Exit.ok))
    .addHelpText('after', help(HOSTS, INIT, 'apply'));
  const inFolder = (name: string): Command =>
    deploy.command(name).option('--dir <path>', 'the folder of the cluster', DEFAULT_DIR);
  const onHosts = (name: string): Command =>
    inFolder(name).option(
      '--timeout <duration>',
      'how long a node may take to return (default: 2min)',
      parseWait,
    );

  inFolder('init')
    .summary('write the folder of a new cluster')
    .description(
      "Write a cluster's folder: cluster.yaml, secrets, a certificate authority, and the environment.",
    )
    .argument('<host...>', 'HOST or USER@HOST; agents and the other nodes reach it by that name')
    .addHelpText(
      'after',
      help(HOSTS, INIT, 'init admin@10.0.0.1 admin@10.0.0.2 admin@10.0.0.3 --dir staging'),
    )
    .action((hosts: string[], options: Options) => init(hosts, options, output));
  onHosts('apply')
    .summary('make the hosts match cluster.yaml')
    .description('Make the hosts match cluster.yaml: install, upgrade, add a node, or change a setting.')
    .option('--dry-run', 'show the plan, and change nothing')
    .option('--yes', 'upgrade from 0.5.0 although the rights of some schedules cannot be checked')
    .addHelpText('after', help(APPLY, 'apply --dry-run', 'apply'))
    .action(async (options: Options & ApplyOptions) => {
      const { apply } = await import('../deploy/apply.js');
      await apply(await open(options, output), options);
    });
  onHosts('remove')
    .summary('take a host out of the cluster')
    .description('Take a host out of the cluster and out of cluster.yaml.')
    .argument('<host>', 'its name in cluster.yaml, or that of its node')
    .option('--lost', 'the host is dead, and will never return')
    .option('--yes', 'with --lost: accept that data may be lost with it')
    .addHelpText('after', help(REMOVE, 'remove bus-4', 'remove bus-2 --lost'))
    .action(async (host: string, options: Options & Removal) => {
      const { remove } = await import('../deploy/remove.js');
      await remove(await open(options, output), host, options);
    });
  inFolder('backup')
    .summary('back up all nodes to this machine')
    .description('Write a backup of the whole cluster, as of one moment, to this machine.')
    .argument('<backup>', 'a new or empty directory')
    .addHelpText('after', help(BACKUP, 'backup /backups/monday'))
    .action(async (target: string, options: Options) => {
      const { backUpCluster } = await import('../deploy/backup.js');
      await backUpCluster(await open(options, output), target);
    });
  onHosts('restore')
    .summary('restore all nodes from a backup')
    .description('Take the whole cluster back to a backup, on its own hosts or on new ones.')
    .argument('<backup>', 'the directory that "flowbus deploy backup" wrote')
    .option('--yes', 'go on although hosts have data, which is then set aside')
    .addHelpText('after', help(RESTORE, 'restore /backups/monday --yes'))
    .action(async (source: string, options: Options & { yes?: boolean }) => {
      const { restoreCluster } = await import('../deploy/restore.js');
      await restoreCluster(await open(options, output), source, options.yes === true);
    });
  onHosts('rotate')
    .summary('replace secrets and certificates')
    .description('Replace the secrets and certificates of a running cluster.')
    .addArgument(new Argument('[part...]', 'what to replace (default: all)').choices(ROTATABLE))
    .option('--finish', 'refuse the tokens of the old secret from now on')
    .option('--stolen', 'revoke the secret for tokens at once')
    .addHelpText('after', help(ROTATE, 'rotate', 'rotate --finish', 'rotate --stolen', 'rotate certificates'))
    .action(async (given: Rotatable[], options: Options & { finish?: boolean; stolen?: boolean }) => {
      const parts = given.length > 0 ? given : ROTATABLE;
      const isStolen = options.stolen === true;
      if (isStolen && !parts.includes('tokens'))
        throw new FlowbusError(
          'BAD_OPTION',
          '--stolen revokes the secret for tokens, so add the part tokens',
        );
      if (options.finish && given.some((part) => part !== 'tokens'))
        throw new FlowbusError('BAD_OPTION', '--finish is only for tokens');
      const { finishRotation, rotate } = await import('../deploy/rotate.js');
      const deployment = await open(options, output);
      if (options.finish) await finishRotation(deployment, isStolen);
      else await rotate(deployment, parts, isStolen);
    });
}
