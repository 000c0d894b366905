/**
 * Runs `flowbus` in its own process or in this one. Tests of signals, pipes, standard input, the environment
 * or a broker's start need a process. Other tests should avoid one: loading the program costs as much as a
 * hundred commands.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { tmpdir } from 'node:os';
import { fileURLToPath } from 'node:url';
import { Output } from '../../../ops/cli/output.js';
import { runCli } from '../../../ops/cli/program.js';
import { until } from '../../support/until.js';

export const MAIN = fileURLToPath(new URL('../../../ops/cli/main.js', import.meta.url));
/** Milliseconds. Shorter than the tests' timeouts, so that a failure names the awaited output. */
const DEADLINE = 50_000;

/** This environment without the variables that change the command's behaviour. */
function cleanEnv(extra: NodeJS.ProcessEnv = {}): NodeJS.ProcessEnv {
  const env: NodeJS.ProcessEnv = {};
  for (const [name, value] of Object.entries(process.env)) {
    if (!name.startsWith('FLOWBUS_') && name !== 'npm_command') env[name] = value;
  }
  // See `no-extra-certificates.ts`. The package suite cannot load it, because its installs need the registry.
  return { ...env, NODE_EXTRA_CA_CERTS: undefined, ...extra };
}

/** The output of a command so far. */
abstract class Transcript {
  out = '';
  err = '';

  protected abstract get over(): boolean;
  abstract exit(): Promise<number | null>;

  get lines(): string[] {
    return this.out.split('\n').slice(0, -1);
  }

  /** Waits for output, and fails as soon as the command has ended without it. */
  async until(what: string, condition: () => boolean): Promise<void> {
    const missing = (): string => `no ${what}; out: ${this.out} err: ${this.err}`;
    await until(missing, () => condition() || (this.over && assert.fail(missing())), { limit: DEADLINE });
  }
}

// Commands must not inherit the user's identity, because two agents with one name replace each other.
delete process.env.FLOWBUS_AGENT_ID;
delete process.env.FLOWBUS_TOKEN;

/** One command line in this process, which goes to the broker at `url`. */
export class Command extends Transcript {
  readonly #ended: Promise<number>;
  #over = false;

  constructor(args: readonly string[], url: string | null) {
    super();
    const out = { write: (text: string) => (this.out += text) };
    const err = { write: (text: string) => (this.err += text) };
    const broker = url === null || args.includes('--url') ? [] : ['--url', url];
    this.#ended = runCli([...broker, ...args], new Output(out, err, {})).finally(() => {
      this.#over = true;
    });
  }

  protected get over(): boolean {
    return this.#over;
  }

  exit(): Promise<number> {
    return this.#ended;
  }
}

/** One run of a program, `flowbus` unless said otherwise. */
export class Run extends Transcript {
  readonly child: ChildProcess;
  readonly ended: Promise<number | null>;

  constructor(args: readonly string[], env: NodeJS.ProcessEnv = {}, cwd = tmpdir(), program?: string) {
    super();
    const command = program === undefined ? [process.execPath, MAIN] : [program];
    const [name, ...first] = command;
    this.child = spawn(name, [...first, ...args], { env: cleanEnv(env), cwd, stdio: 'pipe' });
    this.child.stdout?.setEncoding('utf8').on('data', (text: string) => {
      this.out += text;
    });
    this.child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      this.err += text;
    });
    this.child.stdin?.on('error', () => {});
    this.ended = once(this.child, 'close').then(([code]) => code as number | null);
  }

  protected get over(): boolean {
    return this.child.exitCode !== null;
  }

  async exit(): Promise<number | null> {
    const timer = setTimeout(() => this.child.kill('SIGKILL'), DEADLINE);
    const code = await this.ended;
    clearTimeout(timer);
    return code;
  }
}

/** The util-linux program that gives a command a terminal. */
export const SCRIPT = '/usr/bin/script';

/** One run of `flowbus` on a terminal. Standard output has the text that the terminal shows. */
export class TerminalRun extends Run {
  constructor(command: string, url: string) {
    const line = `exec "${process.execPath}" "${MAIN}" ${command}`;
    super(
      ['-qec', line, '/dev/null'],
      { FLOWBUS_URL: url, SHELL: '/bin/sh', NO_COLOR: '1' },
      undefined,
      SCRIPT,
    );
  }

  override get lines(): string[] {
    return this.out.replaceAll('\r', '').split('\n').slice(0, -1);
  }
}

/** The first line that `start --json` prints. */
export interface Ready {
  event: string;
  url: string;
  host: string;
  port: number;
  node: string;
  shards: number;
  live: number;
  pid: number;
}

/** Ends the runs that are still alive. */
export async function endAll(runs: readonly Run[]): Promise<void> {
  for (const { child } of runs) {
    if (child.exitCode === null && child.signalCode === null) child.kill('SIGTERM');
  }
  await Promise.all(runs.map((run) => run.exit()));
}
