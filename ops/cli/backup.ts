/** `flowbus backup` and `flowbus restore`. Both work on files, and connect to no broker. */
import { resolve } from 'node:path';
import { type Command, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { showBytes } from '../../lib/telemetry/format.js';
import type { Progress } from '../backup/draft.js';
import { note } from './client.js';
import { EXIT_HELP, Exit } from './exit.js';
import { refuseClientOptions } from './options.js';
import type { Output } from './output.js';

const BACKUP_EXAMPLES = `
The backup has all that was acked before it began. In a cluster, back up all nodes at the same time.

Examples:
  flowbus backup /backups/monday --data-dir /var/lib/flowbus
${EXIT_HELP}`;

const RESTORE_EXAMPLES = `
Restore all nodes of a cluster with one command. They form a new cluster, and never link with the old one.

Examples:
  flowbus restore /backups/monday --data-dir /var/lib/flowbus
  flowbus restore monday/a monday/b monday/c --data-dir new/a new/b new/c
${EXIT_HELP}`;

const BAR_WIDTH = 30;
/** Milliseconds between two reports. */
const BAR_INTERVAL = 100;
const LINE_INTERVAL = 2000;

/** Shows a bar on a terminal, and lines on standard error otherwise. */
async function withProgress<T>(
  output: Output,
  json: boolean,
  copy: (progress: Progress) => Promise<T>,
): Promise<T> {
  const progress: Progress = { done: 0, total: 0 };
  const hasBar = output.isTerminal && !json;
  const show = (): void => {
    const { done } = progress;
    const total = Math.max(progress.total, done, 1);
    const text = progress.awaitsErasure
      ? 'waiting up to a minute for the node to erase deleted tasks'
      : `copied ${showBytes(done)} of ${showBytes(total)}`;
    const bar = '#'.repeat(Math.floor((BAR_WIDTH * done) / total)).padEnd(BAR_WIDTH, '.');
    if (hasBar) output.write(`\r[${bar}] ${text}\x1b[K`);
    else note(output, json, 'progress', { done, total }, text);
  };
  const timer = setInterval(show, hasBar ? BAR_INTERVAL : LINE_INTERVAL);
  try {
    const copying = copy(progress);
    if (hasBar) show();
    return await copying;
  } catch (cause) {
    throw cause instanceof FlowbusError
      ? cause
      : new FlowbusError('BACKUP_FAILED', (cause as Error).message, { cause });
  } finally {
    clearInterval(timer);
    if (hasBar) output.write('\r\x1b[K');
  }
}

async function runBackup(target: string, command: Command, output: Output): Promise<Exit> {
  refuseClientOptions(command);
  const { dataDir, json = false } = command.optsWithGlobals<{ dataDir: string; json?: boolean }>();
  const { backUp } = await import('../backup/backup.js');
  const path = resolve(target);
  const { begunAt, files, archiveDamage, hasDeletedTasks } = await withProgress(output, json, (progress) =>
    backUp(resolve(dataDir), path, progress),
  );
  const bytes = Object.values(files).reduce((sum, size) => sum + size, 0);
  if (json) output.line(JSON.stringify({ event: 'backup', path, bytes, begunAt }));
  else output.line(`backed up ${showBytes(bytes)} to ${path}, as of ${begunAt}`);
  const remedy = 'let the node run for a minute with free disk space, and back up again';
  if (hasDeletedTasks)
    note(output, json, 'deleted-tasks', {}, `the backup may hold the payloads of deleted tasks: ${remedy}`);
  if (archiveDamage === undefined) return Exit.ok;
  throw new FlowbusError('BACKUP_LACKS_ARCHIVE', `the backup lacks the finished tasks of ${archiveDamage}`);
}

async function runRestore(backups: string[], command: Command, output: Output): Promise<Exit> {
  refuseClientOptions(command);
  const { dataDir, json = false } = command.optsWithGlobals<{ dataDir: string[]; json?: boolean }>();
  if (dataDir.length !== backups.length)
    throw new FlowbusError('BAD_OPTION', '--data-dir needs one directory for each backup');
  const { restore } = await import('../backup/restore.js');
  const dataDirs = dataDir.map((dir) => resolve(dir));
  const clusterId = await withProgress(output, json, (progress) => restore(backups, dataDirs, progress));
  if (json) output.line(JSON.stringify({ event: 'restored', dataDirs, clusterId }));
  else output.line(`restored ${dataDirs.join(', ')}\nnew nodes join with --cluster-id ${clusterId}`);
  return Exit.ok;
}

export function addBackup(program: Command, output: Output, done: (exit: Exit) => void): void {
  const add = (name: string): Command =>
    program
      .command(name)
      .configureHelp({ showGlobalOptions: false })
      .option('--json', 'JSON lines, for scripts');
  add('backup')
    .summary('back up the data directory of a node')
    .description('Write a consistent copy of a data directory. Its node may go on running.')
    .argument('<backup>', 'a new or empty directory')
    .addOption(
      new Option('--data-dir <path>', 'the data directory of the node')
        .env('FLOWBUS_DATA_DIR')
        .makeOptionMandatory(),
    )
    .addHelpText('after', BACKUP_EXAMPLES)
    .action(async (target: string, _options: unknown, self: Command) =>
      done(await runBackup(target, self, output)),
    );
  add('restore')
    .summary('restore a node or a whole cluster from backups')
    .description('Check backups, and copy them to new data directories.')
    .argument('<backup...>', 'one backup of each node')
    .requiredOption('--data-dir <path...>', 'a new or empty directory for each backup, in the same order')
    .addHelpText('after', RESTORE_EXAMPLES)
    .action(async (backups: string[], _options: unknown, self: Command) =>
      done(await runRestore(backups, self, output)),
    );
}
