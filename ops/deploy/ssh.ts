/** Carries the requests of on-host.ts to a host, with the system's ssh. Its check of host keys stays as the user has it. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { text } from 'node:stream/consumers';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl, shellWord } from '../cli/text.js';
import type { Host } from './cluster-file.js';
import type { requests } from './on-host.js';

type Requests = typeof requests;

const SshExit = { noNode: 90, oldNode: 91, noSudo: 92, ssh: 255 } as const;
/** A login script may print other lines. */
const ANSWER = 'flowbus-answer ';

/** An old Node.js must be able to parse this. The mask keeps what it creates readable for the node's user. */
const LOADER = `
const [major, minor] = process.versions.node.split(".").map(Number);
if (major * 1000 + minor < 20019) process.exit(${SshExit.oldNode});
process.umask(0o22);
require("stream/consumers").json(process.stdin).then(async ({ program, name, request }) => {
  const { requests } = await import("data:text/javascript," + encodeURIComponent(program));
  console.log("\\n${ANSWER}" + JSON.stringify([await requests[name](request)]));
}).catch((error) => { console.error(error.message); process.exitCode = 1; });`;

/** The same for all hosts and requests. It is one line, because the login shell may be no POSIX shell. */
const COMMAND = `sh -c ${shellWord(
  [
    `node=$(command -v node) || exit ${SshExit.noNode}`,
    'sudo=',
    `[ "$(id -u)" = 0 ] || { sudo="sudo -n"; $sudo true || exit ${SshExit.noSudo}; }`,
    `exec $sudo env PATH="$PATH:/usr/sbin:/sbin" "$node" -e ${shellWord(LOADER.replace(/\n */g, ' '))}`,
  ].join('; '),
)}`;

const OPTIONS = ['BatchMode=yes', 'ConnectTimeout=15', 'ServerAliveInterval=15'].flatMap((one) => [
  '-o',
  one,
]);

function errorOf({ name, ssh }: Host, exit: number | null, errors: string): CommandError {
  const reason = escapeControl(errors.trim().split(/\r?\n/).slice(-3).join(' ').replace(/\.$/, ''));
  const failure = (code: string, what: string, remedy: string): CommandError =>
    new CommandError(Exit.failed, code, `${name} ${what}`, remedy);
  const install = 'Install Node.js 20.19 or later there, for all users.';
  switch (exit) {
    case SshExit.noNode:
      return failure('HOST_UNFIT', 'has no Node.js', install);
    case SshExit.oldNode:
      return failure('HOST_UNFIT', 'has too old a Node.js', install);
    case SshExit.noSudo:
      return failure('HOST_UNFIT', 'allows no sudo without a password', 'Allow that, or log in as root.');
    case SshExit.ssh:
      return failure(
        'HOST_UNREACHABLE',
        `cannot be reached: ${reason}`,
        /Host key|Permission denied/.test(errors)
          ? `Run "ssh ${ssh}" yourself, and check the host's key. It must then work without a prompt.`
          : `Check its name in cluster.yaml: "ssh ${ssh}" must work without a prompt. If the host is gone for good, run "flowbus deploy remove ${name} --lost".`,
      );
    default:
      return failure('HOST_FAILED', `has failed: ${reason}`, 'Fix that, and run the command again.');
  }
}

/** Rejects with a CommandError that names the host. */
export async function onHost<Name extends keyof Requests>(
  host: Host,
  name: Name,
  request: Parameters<Requests[Name]>[0],
): Promise<Awaited<ReturnType<Requests[Name]>>> {
  const program = readFileSync(new URL('./on-host.js', import.meta.url), 'utf8');
  const ssh = spawn('ssh', [...OPTIONS, '-T', '--', host.ssh, COMMAND]);
  // The exit code says why ssh has stopped reading.
  ssh.stdin.on('error', () => {}).end(JSON.stringify({ program, name, request }));
  const [[exit], output, errors] = await Promise.all([
    once(ssh, 'close'),
    text(ssh.stdout),
    text(ssh.stderr),
  ]).catch(() => {
    throw new CommandError(
      Exit.failed,
      'NO_SSH',
      'the program ssh does not start',
      "Install OpenSSH's client.",
    );
  });
  const answer = output.split('\n').findLast((line) => line.startsWith(ANSWER));
  if (exit !== 0 || answer === undefined) throw errorOf(host, exit, errors);
  return JSON.parse(answer.slice(ANSWER.length))[0];
}
