/** A user's project in a temporary folder. Its installs need the npm registry. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { endAll, type Ready, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';

/** dist/test/package → the checkout. */
export const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

/**
 * The source of `exchange(sdk, url)`. It sends a live message, an assured one and a request, and provokes an error.
 * It resolves with `EXCHANGED`.
 */
export const EXCHANGE = `
async function exchange({ connect, FlowbusError }, url) {
  const agent = await connect(url);
  try {
    const topic = 'hello.' + agent.agentId;
    let hear;
    const heard = () => new Promise((resolve) => { hear = resolve; });
    const subscription = await agent.subscribe(topic, (msg) => hear(msg.json()));
    agent.publish(topic, { text: 'grüße '.repeat(8) });
    const live = (await heard()).text.length;
    await subscription.unsubscribe();

    await agent.subscribe(topic, (msg) => hear(msg.text()), { group: agent.agentId });
    const options = { assured: true, messageId: Buffer.from('id') };
    const [assured] = await Promise.all([heard(), agent.publish(topic, Buffer.from('job'), options)]);

    agent.on('message', (msg) => msg.json() + 1);
    const reply = (await agent.request(agent.agentId, 41)).json();
    const error = await agent.request('nobody', 1).catch((error) => error instanceof FlowbusError && error.code);
    return { live, assured, reply, error };
  } finally {
    await agent.close();
  }
}
`;
export const EXCHANGED = { live: 48, assured: 'job', reply: 42, error: 'UNKNOWN_AGENT' };

/** A program that begins with `head`, which defines `sdk`. It prints the result of `exchange` with the broker at argv[2]. */
export const program = (head: string): string =>
  `${head}\n${EXCHANGE}\nexchange(sdk, process.argv[2]).then((result) => console.log(JSON.stringify(result)));`;

export class Project {
  readonly path = tempDir('package');
  readonly #runs: Run[] = [];
  readonly #env: NodeJS.ProcessEnv;
  /** The brokers that `serve` has started. */
  readonly #served: number[] = [];

  constructor(env = process.env) {
    this.#env = env;
    this.write('package.json', '{"name":"empty","version":"1.0.0"}');
  }

  write(file: string, text: string): void {
    mkdirSync(dirname(join(this.path, file)), { recursive: true });
    writeFileSync(join(this.path, file), text);
  }

  /** Returns the standard output of a command. Fails with all of its output unless it exits with 0. */
  run(command: string, ...args: string[]): string {
    const { status, stdout, stderr } = spawnSync(command, args, {
      cwd: this.path,
      encoding: 'utf8',
      env: this.#env,
      timeout: 600_000,
    });
    assert.equal(status, 0, `${command} ${args.join(' ')}\n${stdout}${stderr}`);
    return stdout;
  }

  shell(line: string): string {
    return this.run('sh', '-c', line);
  }

  /** Copies the files that a clone would have, with the changes that are not committed yet. */
  copyCheckout(): void {
    const files = this.run('git', '-C', ROOT, 'ls-files', '-z', '--cached', '--others', '--exclude-standard');
    for (const file of files.split('\0'))
      if (file !== '' && file !== 'node_modules' && existsSync(join(ROOT, file)))
        cpSync(join(ROOT, file), join(this.path, file));
  }

  /** Makes the folder a git repository, with all its files in one commit. */
  commit(): void {
    const settings = '-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false';
    this.shell(`git init && git add . && git ${settings} commit --no-verify -m Test`);
  }

  install(...args: string[]): void {
    this.run('npm', 'install', '--prefer-offline', '--no-fund', '--no-audit', ...args);
  }

  /** Starts a broker, by default with the installed program. */
  async startBroker(
    program = join(this.path, 'node_modules/.bin/flowbus'),
    flags: string[] = [],
  ): Promise<Member> {
    const broker = new Member(this.path, this.#runs, 'node', '--shards', '1', '--data-dir', 'data', ...flags);
    broker.program = program;
    await broker.start();
    return broker;
  }

  /** Starts a broker with a shell command that takes the flags of `flowbus start`. Resolves with its URL. */
  async serve(command: string): Promise<string> {
    const flags = `--json --port 0 --shards 1 --data-dir ${tempDir('data')}`;
    const run = new Run(['-c', `exec ${command} ${flags}`], this.#env, this.path, 'sh');
    this.#runs.push(run);
    const readyLine = () => run.lines.find((line) => line.startsWith('{"event":"ready"'));
    await run.until('ready line', () => readyLine() !== undefined);
    const { url, pid } = JSON.parse(readyLine()!) as Ready;
    this.#served.push(pid);
    return url;
  }

  /** Starts a worker with these arguments of the installed program. */
  async work(args: string): Promise<void> {
    const run = new Run(['-c', `exec node_modules/.bin/flowbus ${args}`], this.#env, this.path, 'sh');
    this.#runs.push(run);
    await run.until('readiness', () => run.err.includes('working on'));
  }

  /** Runs a `program` with Node, and checks its result. */
  assertExchanges(...args: string[]): void {
    assert.deepEqual(JSON.parse(this.run('node', ...args)), EXCHANGED);
  }

  async remove(): Promise<void> {
    // The shell between npm and its program passes no signal on.
    for (const pid of this.#served) process.kill(pid, 'SIGTERM');
    await endAll(this.#runs);
    rmSync(this.path, { recursive: true });
  }
}
