/** Runs shell commands for messages, each in its own process session. */
import { type ChildProcess, spawn } from 'node:child_process';
import type { Writable } from 'node:stream';
import { masked } from '../../lib/client/masking.js';
import type { ShellCommand } from './command-check.js';
import { endCommand, signalCommand, startWatchdog } from './processes.js';

/** The exit code of a command whose input will always fail (EX_DATAERR in sysexits.h). */
export const REJECTED = 65;
/** The reason for a failure includes this much of the end of standard error (UTF-16 units). */
const MAX_REASON = 512;
/**
 * A leftover process may hold a command's output open. Stop waiting this long after the command exits (ms).
 */
const LINGER = 200;

export interface ExecutionOptions {
  /** The standard input of the command. */
  readonly input: Uint8Array;
  /** Added to the variables of this process. An undefined value removes a variable. */
  readonly env?: NodeJS.ProcessEnv;
  /** Captures standard output, and returns up to this many bytes of it. With 0 the command inherits it. */
  readonly maxOutput: number;
  /** Receives captured output as it comes. The command waits until the promise resolves. It must not reject. */
  readonly onOutput?: (chunk: Buffer) => Promise<void>;
  /** Receives the command's standard error. It must call `taken` when it is ready for more. */
  readonly onError?: (text: string, taken: () => void) => void;
  /** Asks the command to end. */
  readonly signal?: AbortSignal;
  /** Kills the command after this time (ms). With a timeout, output beyond `maxOutput` also kills it. */
  readonly timeout?: number;
}

export interface Ended {
  /** Null if a signal ended the command, or if it did not start. */
  readonly code: number | null;
  /** The command did not start, or this process ended it. Either way, the message is not to blame. */
  readonly wasAborted: boolean;
  /** The standard output, up to `maxOutput`. */
  readonly output: Buffer;
  readonly isTooLong: boolean;
  /** Why the command failed, or '' if it succeeded. */
  readonly reason: string;
}

function kill({ pid }: ChildProcess): void {
  if (pid !== undefined) signalCommand(pid, 'SIGKILL');
}

function reasonOf(how: string, stderr: string): string {
  // Drop the first line if its beginning was cut off.
  const whole = stderr.length < MAX_REASON ? stderr : stderr.slice(stderr.indexOf('\n') + 1);
  const text = masked(whole.trim().replace(/\s+/g, ' '));
  return `the command ${how}${text === '' ? '' : `: ${text}`}`;
}

export class Executions {
  readonly #command: ShellCommand;
  /** One process for each message in flight. */
  readonly #running = new Set<ChildProcess>();
  /**
   * The commands that were asked to end. Each promise resolves when all processes of its command are gone.
   */
  readonly #stopped = new WeakMap<ChildProcess, Promise<void>>();
  readonly #watchdog: Writable | undefined;

  constructor(command: ShellCommand) {
    this.#command = command;
    this.#watchdog = startWatchdog();
  }

  get count(): number {
    return this.#running.size;
  }

  /** Never rejects. */
  run({ input, env, maxOutput, onOutput, onError, signal, timeout }: ExecutionOptions): Promise<Ended> {
    return new Promise((resolve) => {
      const chunks: Buffer[] = [];
      let size = 0;
      let stderr = '';
      let timer: NodeJS.Timeout | undefined;
      const end = (code: number | null, wasAborted: boolean, how: string): void => {
        clearTimeout(timer);
        const output = Buffer.concat(chunks);
        const reason = how === '' ? '' : reasonOf(how, stderr);
        resolve({ code, wasAborted, output, isTooLong: size > maxOutput, reason });
      };
      let child: ChildProcess;
      try {
        child = this.#spawn({ ...process.env, ...env }, maxOutput > 0);
      } catch (error) {
        end(null, true, `does not start: ${(error as Error).message}`);
        return;
      }
      this.#running.add(child);
      this.#updateWatchdog();
      const stop = (): void => this.#stop(child);
      if (signal?.aborted) stop();
      signal?.addEventListener('abort', stop, { once: true });
      const leave = (): void => {
        this.#running.delete(child);
        this.#updateWatchdog();
        signal?.removeEventListener('abort', stop);
      };
      const cut = (how: string): void => {
        kill(child);
        // A process that has left the session may keep writing.
        child.stdout?.destroy();
        child.stderr?.destroy();
        stderr = '';
        end(null, false, how);
      };
      if (timeout !== undefined) timer = setTimeout(() => cut(`was not done after ${timeout} ms`), timeout);
      child.stdout?.on('data', (chunk: Buffer) => {
        size += chunk.length;
        if (size <= maxOutput) chunks.push(chunk);
        else if (timeout !== undefined) cut(`prints more than ${maxOutput} bytes`);
        const taken = onOutput?.(chunk);
        // After the exit, the rest of the output must be read within LINGER.
        if (taken === undefined || child.exitCode !== null || child.signalCode !== null) return;
        child.stdout?.pause();
        void taken.then(() => child.stdout?.resume());
      });
      child.stderr?.setEncoding('utf8').on('data', (text: string) => {
        stderr = `${stderr}${text}`.slice(-MAX_REASON);
        if (onError === undefined) return;
        child.stderr?.pause();
        onError(text, () => child.stderr?.resume());
      });
      // A command may end without having read its input.
      child.stdin?.on('error', () => {});
      child.stdin?.end(input);
      child.once('error', (error) => {
        leave();
        end(null, true, `does not start: ${error.message}`);
      });
      child.once('exit', async (code, by) => {
        const closed = new Promise((resolve) => child.once('close', resolve));
        child.stdout?.resume();
        // The shell ends at once at a SIGTERM. Its script may still clean up, or ignore the signal.
        await this.#stopped.get(child);
        leave();
        const how = code === 0 ? '' : code === null ? `ended by ${by}` : `ended with exit code ${code}`;
        const finish = (): void => end(code, code !== 0 && this.#stopped.has(child), how);
        clearTimeout(timer);
        // On a crowded machine the timer may fire before the pipes were read once more.
        timer = setTimeout(() => setImmediate(finish), LINGER);
        void closed.then(finish);
      });
    });
  }

  /** Asks all running commands to end, and kills those that do not. */
  stop(): void {
    for (const child of this.#running) this.#stop(child);
  }

  /** Kills all running commands at once. */
  kill(): void {
    for (const child of this.#running) kill(child);
  }

  #spawn(env: NodeJS.ProcessEnv, keepsOutput: boolean): ChildProcess {
    const { line, args } = this.#command;
    const script = args.length === 0 ? line : `${line} "$@"`;
    const stdout = keepsOutput ? 'pipe' : 'inherit';
    return spawn('/bin/sh', ['-c', script, 'flowbus', ...args], {
      env,
      detached: true,
      stdio: ['pipe', stdout, 'pipe'],
    });
  }

  #stop(child: ChildProcess): void {
    if (child.pid !== undefined && !this.#stopped.has(child)) this.#stopped.set(child, endCommand(child.pid));
  }

  #updateWatchdog(): void {
    this.#watchdog?.write(`${Array.from(this.#running, ({ pid }) => pid).join(' ')}\n`);
  }
}
