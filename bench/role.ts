/** A role is a child process with one job, such as publishing. This class starts it, calls it and ends it. */
import { type ChildProcess, spawn } from 'node:child_process';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { childrenOf } from './accounting.js';
import { type Answer, type Operations, READY } from './roles/serve.js';

export type RoleName =
  | 'broker'
  | 'failover'
  | 'flooder'
  | 'grower'
  | 'pairs'
  | 'publisher'
  | 'replay'
  | 'streamer'
  | 'subscriber'
  | 'swarm'
  | 'sharer'
  | 'tasker'
  | 'durable'
  | 'http-publisher'
  | 'visitors'
  | 'waiting';

/** The default timeout of a call (ms). It is long because the machine is busy during a measurement. */
const TIMEOUT = 30_000;

/**
 * How long a role may take to exit before it is killed (ms). A broker needs time to drain and remove its
 * files.
 */
const EXIT_TIMEOUT = 15_000;

interface Question {
  resolve(value: unknown): void;
  reject(error: Error): void;
  timer: NodeJS.Timeout;
}

/** The argument of an operation, or null if it has none. */
type ArgumentOf<F extends (argument: never) => unknown> = Parameters<F> extends [] ? null : Parameters<F>[0];

const running = new Set<Role<Operations>>();
/** Set by `endRoles`. No role may start after that. */
let over = false;

// A stopped process would never notice that the bench has crashed.
process.on('exit', () => {
  for (const role of running) role.release();
});

export function signal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name);
  } catch (error) {
    // The process may have just ended.
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
  }
}

export class Role<O extends Operations> {
  readonly #name: RoleName;
  readonly #child: ChildProcess;
  readonly #ready: Promise<void>;
  readonly #gone: Promise<void>;
  /** Calls in flight. Their number is bounded by the scenarios. */
  readonly #questions = new Map<number, Question>();
  #asked = 0;
  #leaving = false;
  /** The processes that `hold` has stopped. */
  readonly #held: number[] = [];

  private constructor(
    name: RoleName,
    program: string | null,
    checkout: string | null,
    launcher: readonly string[],
  ) {
    this.#name = name;
    const script =
      checkout === null
        ? fileURLToPath(new URL(`./roles/${name}.js`, import.meta.url))
        : join(checkout, 'dist', 'bench', 'roles', `${name}.js`);
    const [command, ...args] = [...launcher, ...(program === null ? [process.execPath, script] : [program])];
    this.#child = spawn(command, args, {
      // A role's output goes to standard error, because standard output is for results.
      stdio: ['ignore', 2, 2, 'ipc'],
    });
    this.#ready = new Promise((resolve, reject) => {
      this.#child.once('error', reject);
      this.#child.once('exit', () => reject(new Error(`The ${name} ended before it was ready.`)));
      this.#child.once('message', (message) => {
        if (message === READY) resolve();
        else reject(new Error(`The ${name} sent another message before it was ready.`));
      });
    });
    this.#gone = new Promise((resolve) => {
      this.#child.once('error', () => resolve());
      this.#child.once('exit', (code, signal) => {
        this.#ended(code, signal);
        resolve();
      });
    });
    this.#child.on('message', (message) => {
      if (typeof message === 'object') this.#answered(message as Answer);
    });
  }

  /**
   * `program` is an executable that plays the role instead of its script. `checkout` has the script to use. `launcher`
   * is a command that replaces itself with the role.
   */
  static async start<O extends Operations>(
    name: RoleName,
    program: string | null = null,
    checkout: string | null = null,
    launcher: readonly string[] = [],
  ): Promise<Role<O>> {
    if (over) throw new Error(`The ${name} was not started: the bench is over.`);
    const role = new Role<O>(name, program, checkout, launcher);
    running.add(role as unknown as Role<Operations>);
    await role.#ready;
    return role;
  }

  /** Rejects if the operation throws, the process ends, or `timeout` milliseconds pass. */
  ask<K extends keyof O & string>(
    operation: K,
    argument: ArgumentOf<O[K]>,
    timeout = TIMEOUT,
  ): Promise<Awaited<ReturnType<O[K]>>> {
    return new Promise((resolve, reject) => {
      const id = ++this.#asked;
      const timer = setTimeout(() => {
        this.#questions.delete(id);
        reject(new Error(`The ${this.#name} did not answer "${operation}" within ${timeout} ms.`));
      }, timeout);
      this.#questions.set(id, { resolve: resolve as (value: unknown) => void, reject, timer });
      this.#child.send({ id, operation, argument }, (error) => {
        if (error !== null) this.#answered({ id, error: error.message });
      });
    });
  }

  get pid(): number {
    return this.#child.pid!;
  }

  /** Stops the process and its descendants until `release` or `end`. Throws if it is ending, or has ended. */
  hold(): void {
    if (this.#leaving || !this.#child.connected)
      throw new Error(`The ${this.#name} ended while it was needed.`);
    const stop = (pid: number): void => {
      // The parent stops first, so that it starts no child after the list was read.
      signal(pid, 'SIGSTOP');
      this.#held.push(pid);
      for (const child of childrenOf(pid) ?? []) stop(child);
    };
    stop(this.pid);
  }

  release(): void {
    for (const pid of this.#held.splice(0)) signal(pid, 'SIGCONT');
  }

  /** Resolves when the process is gone. */
  async end(): Promise<void> {
    this.#leaving = true;
    // A stopped broker could only be killed, and would not end in order.
    this.release();
    if (this.#child.connected) this.#child.disconnect();
    const timer = setTimeout(() => this.#child.kill('SIGKILL'), EXIT_TIMEOUT);
    await this.#gone;
    clearTimeout(timer);
  }

  #answered({ id, value, error }: Answer): void {
    const question = this.#questions.get(id);
    if (question === undefined) return;
    this.#questions.delete(id);
    clearTimeout(question.timer);
    if (error === undefined) question.resolve(value);
    else question.reject(new Error(`The ${this.#name} failed: ${error}`));
  }

  #ended(code: number | null, signal: string | null): void {
    // Its children may still be stopped.
    this.release();
    running.delete(this as unknown as Role<Operations>);
    const how = signal === null ? `with code ${code}` : `by ${signal}`;
    const what = this.#leaving ? 'was ended' : `ended ${how} while it was needed`;
    for (const { reject, timer } of this.#questions.values()) {
      clearTimeout(timer);
      reject(new Error(`The ${this.#name} ${what}.`));
    }
    this.#questions.clear();
  }
}

/** Ends all roles and prevents new ones. Pending calls reject. */
export async function endRoles(): Promise<void> {
  over = true;
  await Promise.all([...running].map((role) => role.end()));
}
