/**
 * `flowbus/testing`: a real broker for the tests of users. It runs in a child process, because a broker forks its
 * shards with `node:cluster`, which does not suit the sandboxes and threads of test runners.
 */
import { fork } from 'node:child_process';
// Under jest's jsdom environment, the global URL is not Node's.
import { fileURLToPath, URL } from 'node:url';
// The declarations need this import for the type of `Symbol.asyncDispose`.
import '../../lib/client/disposing.js';
import { ASYNC_DISPOSE } from '../../lib/client/disposing.js';
import { type ErrorCode, FlowbusError } from '../../lib/errors.js';
import { wake } from './wake.js';

export {
  checkReplay,
  type ReplayCheckOptions,
  type ReplayProblem,
  type ReplayReport,
} from './check-replay.js';

/** Settings of the broker, named as in its configuration file. See docs/settings.md. */
export type BrokerSettings = Readonly<Record<string, string | number | boolean | readonly string[]>>;

/** A running broker, as returned by `startBroker()`. */
export interface TestBroker {
  /** The URL for `connect()`. With `http` in place of `ws`, it is that of the HTTP API. */
  readonly url: string;
  /**
   * Skips a wait of a durable task: it ends the earliest sleep, or else lets the question time out. It first waits until
   * the task exists and is suspended, which a worker with `suspendAfter: 0` does at once. Rejects with TASK_ENDED, or with
   * UNKNOWN_TASK or NO_TIMED_WAIT after 15 s. A broker with tokens needs an admin's `token`.
   */
  wake(task: string | { readonly address: string }, options?: { token?: string }): Promise<void>;
  /** Resolves when the broker's processes and its temporary data directory are gone. Safe to call twice. */
  stop(): Promise<void>;
  /** `await using` stops the broker. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** Internal: the only message that the child process sends. */
export type Started = { url: string } | { code: ErrorCode; message: string };

/**
 * Starts a broker with one shard, on a free port, with a temporary data directory and no log. It ignores the
 * configuration file and the `FLOWBUS_` variables. It ends with this process at the latest.
 *
 * Rejects with BAD_CONFIG for a wrong setting, and with the other errors of `flowbus start`.
 *
 * @example
 * await using broker = await startBroker({ history: ['orders.*'] });
 * await using agent = await connect(broker.url);
 */
export async function startBroker(settings: BrokerSettings = {}): Promise<TestBroker> {
  const child = fork(fileURLToPath(new URL('broker-program.js', import.meta.url)), {
    env: Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('FLOWBUS_'))),
    // The flags of a test runner, such as --test or --inspect, would break the child.
    execArgv: [],
    stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    // The child must outlive a signal to this process group, to clean up.
    detached: true,
  });
  const ended = new Promise<void>((resolve) =>
    child.on('exit', () => resolve()).on('error', () => resolve()),
  );
  const stop = (): Promise<void> => {
    child.ref();
    if (child.connected) child.disconnect();
    return ended;
  };
  try {
    const started = await new Promise<Started>((resolve, reject) => {
      child.once('message', resolve).once('error', reject);
      child.once('disconnect', () =>
        reject(new Error('The broker ended during its start. See standard error.')),
      );
      child.send(settings);
    });
    if ('code' in started) throw new FlowbusError(started.code, started.message);
    // A forgotten broker must not keep the tests from ending.
    child.unref();
    child.channel?.unref();
    const { url } = started;
    return { url, wake: (task, options) => wake(url, task, options?.token), stop, [ASYNC_DISPOSE]: stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
