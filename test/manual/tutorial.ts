/** Types the commands of docs/guides/tutorial.md in a project, and checks what the page promises. */
import assert from 'node:assert/strict';
import { endAll, type Ready, Run } from '../integration/cli/run.js';
import { until } from '../support/until.js';
import { read } from './project.js';

const PAGE = read('docs/guides/tutorial.md');
const blocks = (language: string): string[] =>
  [...PAGE.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\`$`, 'gms'))].map(([, block]) => block);

function find(texts: string[], start: string): string {
  return texts.find((text) => text.startsWith(start)) ?? assert.fail(`The tutorial has no "${start}".`);
}

/** Returns the page's command line that begins with `start`. */
export const command = (start: string): string => find(blocks('sh').join('').split('\n'), start);

/** Hides the names, numbers and column widths that differ between runs. */
const shape = (text: string): string =>
  text.replace(/agent-\w+|\w+@|\d[\d.]*( m?s\b)?/g, '#').replace(/ +/g, ' ');

/** Checks that `actual` ends like the page's output that begins with `start`. */
function assertShown(actual: string, start: string): void {
  const shown = shape(find(blocks('text'), start));
  assert.equal(shape(actual).slice(-shown.length), shown);
}

/** A reader who has set up the project in `dir`. */
export class Reader {
  readonly #dir: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #runs: Run[] = [];
  /** The programs behind `npx`, which passes no signal on. */
  readonly #pids = new Map<Run, number>();

  constructor(dir: string) {
    this.#dir = dir;
    this.#env = {
      PATH: `${dir}/node_modules/.bin:${process.env.PATH}`,
      FORCE_COLOR: undefined,
      FLOWBUS_PORT: '0',
      FLOWBUS_RESUME_WINDOW: '2s',
      MODEL_PORT: '0',
      MODEL_DELAY: '1500',
    };
  }

  async followTutorial(): Promise<void> {
    const model = this.#type('node model.js');
    const broker = await this.#startBroker();
    await model.until('address', () => model.lines.length > 0);
    assertShown(model.out, 'mock model');
    this.#env.MODEL_URL = /http\S+/.exec(model.out)![0];
    const calls = () => [...model.out.matchAll(/^call (\d+) \((\d+) running\): (.*)$/gm)];

    const worker = await this.#startWorker();
    assert.match(await this.#output('npx flowbus task run'), /^\w+@capability:briefing\n$/);
    await model.until('fifth call', () => calls().length >= 5);
    await until('two finished sections', async () => (await this.#tasks('done')).length >= 2);
    await this.#stop(worker, 'SIGKILL');
    await this.#startWorker();
    const isSuspended = async () => (await this.#tasks('asking')).some((task) => task.suspended);
    await until('the suspension at the question', isSuspended, { limit: 50_000 });
    assertShown(await this.#output('npx flowbus task ls'), 'ID');

    await this.#stop(broker, 'SIGINT');
    await this.#startBroker();
    assert.match(await this.#output('npx flowbus task show'), /Publish 6 sections on tidal power\?/);
    await assert.rejects(this.#output('head'), 'nothing is published before the approval');
    const callsBeforeApproval = calls().length;
    await this.#output('npx flowbus task answer');
    assertShown(await this.#output('npx flowbus task follow', ' 2>&1'), 'flowbus: answer');

    const prompts = calls().map(([, , , prompt]) => prompt);
    assert.equal(prompts.length, callsBeforeApproval, model.out);
    assert.equal(new Set(prompts).size, 7, model.out);
    assert.ok(prompts.length === 8 || prompts.length === 9, `one or two calls are repeated:\n${model.out}`);
    for (const finished of prompts.slice(0, 3)) assert.ok(!prompts.includes(finished, 3), model.out);
    assert.equal(Math.max(...calls().map(([, , running]) => Number(running))), 2, model.out);

    assertShown(await this.#output('head'), '# tidal power');
  }

  async leave(): Promise<void> {
    for (const run of [...this.#pids.keys()].reverse()) await this.#stop(run, 'SIGTERM');
    await endAll(this.#runs);
  }

  #type(start: string, suffix = ''): Run {
    const run = new Run(['-c', `exec ${command(start)}${suffix}`], this.#env, this.#dir, '/bin/sh');
    this.#runs.push(run);
    return run;
  }

  async #output(start: string, suffix = ''): Promise<string> {
    const run = this.#type(start, suffix);
    assert.equal(await run.exit(), 0, run.out + run.err);
    return run.out;
  }

  /** Starts the broker, on the port that it had before. */
  async #startBroker(): Promise<Run> {
    const broker = this.#type('npx flowbus start', ' --json --log-level warn');
    await broker.until('address', () => broker.lines.length > 0);
    const { url, port, pid } = JSON.parse(broker.lines[0]) as Ready;
    Object.assign(this.#env, { FLOWBUS_URL: url, FLOWBUS_PORT: String(port) });
    this.#pids.set(broker, pid);
    return broker;
  }

  async #startWorker(): Promise<Run> {
    const worker = this.#type('node worker.ts');
    await worker.until('process id', () => worker.lines.length > 0);
    assertShown(worker.out, 'ready');
    this.#pids.set(worker, Number(/\d+/.exec(worker.out)));
    return worker;
  }

  async #stop(run: Run, signal: NodeJS.Signals): Promise<void> {
    const { exitCode, signalCode } = run.child;
    if (exitCode === null && signalCode === null) process.kill(this.#pids.get(run)!, signal);
    this.#pids.delete(run);
    await run.exit();
  }

  async #tasks(state: string): Promise<{ suspended?: unknown }[]> {
    const response = await fetch(`http://127.0.0.1:${this.#env.FLOWBUS_PORT}/v1/tasks?state=${state}`);
    return (await response.json()).tasks;
  }
}
