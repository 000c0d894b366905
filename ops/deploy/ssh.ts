/** Carries the requests of on-host.ts to a host, with the system's ssh. Its check of host keys stays as the user has it. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { PassThrough, pipeline, type Writable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl, shellWord } from '../cli/text.js';
import type { Host } from './cluster-file.js';
import { ANSWER, RELEASES, type requests } from './on-host.js';

type Requests = typeof requests;

const SshExit = { noNode: 90, oldNode: 91, noSudo: 92, ssh: 255 } as const;

/** An old Node.js must be able to parse this. The mask keeps what it creates readable for the node's user. */
const LOADER = `
if (parseInt(process.versions.node) < 26) process.exit(${SshExit.oldNode});
process.umask(0o22);
require("stream/consumers").json(process.stdin).then(async ({ program, name, request }) => {
  const { requests } = await import("data:text/javascript," + encodeURIComponent(program));
  console.log("\\n${ANSWER}" + JSON.stringify([await requests[name](request)]));
}).catch((error) => { console.error(error.message); process.exitCode = 1; });`;

/** Runs Node.js as root. It is one line, because the login shell may be no POSIX shell. */
function commandFor(words: readonly string[]): string {
  const lines = [
    `node=$(command -v node) || exit ${SshExit.noNode}`,
    'sudo=',
    `[ "$(id -u)" = 0 ] || { sudo="sudo -n"; $sudo true || exit ${SshExit.noSudo}; }`,
    `exec $sudo env PATH="$PATH:/usr/sbin:/sbin" FOUND_NODE="$node" "$node" ${words.map(shellWord).join(' ')}`,
  ];
  return `sh -c ${shellWord(lines.join('; '))}`;
}

const OPTIONS = ['BatchMode=yes', 'ConnectTimeout=15', 'ServerAliveInterval=15'].flatMap((one) => [
  '-o',
  one,
]);

function errorOf({ name, ssh }: Host, exit: number | null, errors: string): CommandError {
  const reason = escapeControl(errors.trim().split(/\r?\n/).slice(-3).join(' ').replace(/\.$/, ''));
  const failure = (code: string, what: string, remedy: string): CommandError =>
    new CommandError(Exit.failed, code, `${name} ${what}`, remedy);
  const install = 'Install Node.js 26 or later there, for all users.';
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

/** A program of Node.js that runs on a host. Its methods reject with a CommandError that names the host. */
export class Remote {
  readonly input: Writable;
  /** What the program writes after the answers that were read. */
  readonly output: AsyncIterableIterator<Buffer>;
  readonly #failure: Promise<CommandError | null>;
  readonly #host: Host;

  /** `words` show in the lists of processes, so they must have no secret. */
  constructor(host: Host, words: readonly string[]) {
    const ssh = spawn('ssh', [...OPTIONS, '-T', '--', host.ssh, commandFor(words)]);
    this.#host = host;
    // The exit code says why ssh has stopped reading.
    this.input = ssh.stdin.on('error', () => {});
    // Node.js drops what nobody reads when a child ends, but not what is in a stream behind it.
    this.output = pipeline(ssh.stdout, new PassThrough(), () => {})[Symbol.asyncIterator]();
    this.#failure = Promise.all([once(ssh, 'exit'), text(ssh.stderr)]).then(
      ([[exit], errors]) => (exit === 0 ? null : errorOf(host, exit, errors)),
      () =>
        new CommandError(
          Exit.failed,
          'NO_SSH',
          'the program ssh does not start',
          "Install OpenSSH's client.",
        ),
    );
  }

  /** The program must write nothing more until it gets further input. */
  async answer<T>(): Promise<T> {
    for (let unread = Buffer.alloc(0); ;) {
      const { done, value } = await this.output.next();
      if (done) throw (await this.#failure) ?? errorOf(this.#host, 0, 'it has given no answer');
      unread = Buffer.concat([unread, value]);
      const end = unread.lastIndexOf('\n') + 1;
      const lines = unread.toString('utf8', 0, end).split('\n');
      const answer = lines.find((line) => line.startsWith(ANSWER));
      if (answer !== undefined) return JSON.parse(answer.slice(ANSWER.length))[0];
      unread = unread.subarray(end);
    }
  }

  /** Closes the input, and waits for the program to succeed. */
  async end(): Promise<void> {
    this.input.end();
    for await (const _ of this.output);
    const failure = await this.#failure;
    if (failure) throw failure;
  }
}

/** Rejects with a CommandError that names the host. */
export async function onHost<Name extends keyof Requests>(
  host: Host,
  name: Name,
  request: Parameters<Requests[Name]>[0],
): Promise<Awaited<ReturnType<Requests[Name]>>> {
  const program = readFileSync(new URL('./on-host.js', import.meta.url), 'utf8');
  const remote = new Remote(host, ['-e', LOADER.replace(/\n */g, ' ')]);
  remote.input.end(JSON.stringify({ program, name, request }));
  const answer = await remote.answer<Awaited<ReturnType<Requests[Name]>>>();
  await remote.end();
  return answer;
}

/** Starts host-backup.ts. Unlike on-host.ts, it needs the rest of flowbus, so the host must have the `release`. */
export function startHostBackup(host: Host, release: string, ...words: string[]): Remote {
  return new Remote(host, [`${RELEASES}/${release}/dist/ops/deploy/host-backup.js`, ...words]);
}
