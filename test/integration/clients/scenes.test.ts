/**
 * Each real LLM client goes through the same scenes, streamed and not. All play a scene at once, in one worker,
 * because loading the clients takes longer than running them.
 */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { Agent, Task, TaskOptions } from '../../../lib/client/index.js';
import { type Account, ModelServer } from '../../support/model-server.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { CLIENT_VARIABLES } from '../../support/vendor-hosts.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { endAll, Run } from '../cli/run.js';
import { Reader } from '../tasks/readers.js';
import { CLIENTS, type Client } from './clients.js';
import type { Order } from './worker.js';

const WORKER = fileURLToPath(new URL('worker.js', import.meta.url));
const CAST = (Object.keys(CLIENTS) as Client[]).flatMap((client) => [
  { title: client, client, stream: false },
  { title: `${client}-streamed`, client, stream: true },
]);

/** The part of one client in a scene. */
interface Part {
  readonly capability: string;
  readonly task: Task;
  readonly model: Account;
  readonly stream: boolean;
  reader: Reader;
}

describe('A real LLM client', function () {
  this.timeout(120_000);
  let node: Awaited<ReturnType<typeof startBroker>>;
  let server: ModelServer;
  let asker: Agent;
  let parts: Part[];
  const workers: Run[] = [];
  let scenes = 0;

  before(async () => {
    server = await ModelServer.start();
    node = await startBroker({ shards: 1, dataDir: tempDir('clients'), resumeWindow: 0 });
    asker = await join(node.url);
  });
  after(async () => {
    await endAll(workers);
    await closeAgents();
    server.close();
    await node.stop();
  });

  /** Gives each client a task. The model's first turn searches for a and b, and its second for c. */
  async function begin(name: string | undefined, options: TaskOptions = {}): Promise<void> {
    scenes++;
    await endAll(workers.splice(0));
    parts = await Promise.all(
      CAST.map(async ({ title, client, stream }) => {
        const [capability, model] = [`${title}-${scenes}`, server.account()];
        const order: Order = { client, stream, account: model.url, name };
        const task = await asker.task({ capability }, order, { waitForWorker: true, ...options });
        return { capability, task, model, stream, reader: new Reader(task) };
      }),
    );
  }

  async function deploy(instructions: string): Promise<void> {
    await endAll(workers);
    const words = [WORKER, node.url, instructions, ...parts.map(({ capability }) => capability)];
    workers.push(new Run(words, CLIENT_VARIABLES, undefined, process.execPath));
  }

  /** A task that has ended does not hold up the others. Its own test reports it. */
  async function untilEach(what: string, holds: (part: Part) => boolean): Promise<void> {
    for (const part of parts) {
      const { capability, task } = part;
      await until(
        () => `${what} of ${capability}, which is ${task.state}. ${workers.at(-1)!.err}`,
        async () => ['done', 'failed'].includes((await task.refresh()).state) || holds(part),
      );
    }
  }

  /** Waits for the suspension too, so that each task goes on with a replay. */
  const untilQuestions = () =>
    untilEach('a question', ({ task }) => Boolean(task.question && task.suspended));

  const approve = () => Promise.all(parts.map(({ task }) => task.question && task.answer('yes')));

  async function finish(): Promise<void> {
    await untilQuestions();
    await approve();
    await untilQuestions(); // None should come.
    await endAll(workers);
  }

  /** Every scene must end like this. */
  async function assertNothingRepeated({ capability, task, model, reader, stream }: Part): Promise<void> {
    assert.equal(task.error?.message ?? task.state, 'done');
    const result = (await task.result()).text();
    assert.match(result, /^final answer \w+$/);
    const searches = workers
      .flatMap(({ lines }) => lines)
      .filter((line) => line.startsWith(`${capability} `));
    assert.deepEqual(searches.map((line) => line.at(-1)).sort(), ['a', 'b', 'c']);
    const { calls, input, output, estimated, models } = task.usage!;
    assert.deepEqual(
      { paid: model.paid, calls, input, output, estimated, models: Object.keys(models) },
      { paid: 3, calls: 3, input: 300, output: 60, estimated: 0, models: ['m'] },
    );
    assert.equal(await reader.end, stream ? result : '');
    const questions = reader.steps.filter(({ kind }) => kind === 'question');
    assert.deepEqual(
      questions.map((question) => question.data),
      ['Search for c?', result],
    );
  }

  function forEachClient(check: (part: Part, index: number) => void): void {
    for (const [index, { title }] of CAST.entries())
      it(title, async () => {
        await assertNothingRepeated(parts[index]);
        check(parts[index], index);
      });
    it('(none gets a warning, or keeps a closed worker alive)', () => {
      assert.equal(workers.map(({ err }) => err).join(''), '');
      assert.equal(workers.at(-1)!.child.exitCode, 0);
    });
  }

  // Without a name, a replay finds its answers only if the client's requests hold nothing random.
  describe('repeats nothing without a name, when its worker is killed in the third call:', () => {
    before(async () => {
      await begin(undefined);
      for (const { model } of parts) model.hold = 3;
      await deploy('Be careful.');
      await untilQuestions();
      await approve();
      await untilEach('the third call', ({ model }) => model.held === 1);
      workers[0].child.kill('SIGKILL');
      await untilEach('the end of the third call', ({ model }) => model.held === 0);
      for (const { model } of parts) model.hold = 0;
      await deploy('Be careful.');
      await finish();
    });
    forEachClient(({ task }) => assert.equal(task.attempts, 2));
  });

  describe('repeats nothing with a name, when its prompt is reworded during each of two waits:', () => {
    before(async () => {
      await begin('research');
      await deploy('Be careful.');
      await untilQuestions();
      await deploy('Be diligent.');
      await approve();
      await untilQuestions();
      await deploy('Be thorough.');
      await finish();
    });
    forEachClient(({ task }) => assert.equal(task.attempts, 1));
  });

  describe('stops at its budget, and goes on with a larger one:', () => {
    let stops: object[];
    before(async () => {
      await begin('research', { budget: { tokens: 200 }, retry: true });
      await deploy('Be careful.');
      await untilQuestions();
      await approve();
      await untilQuestions();
      stops = parts.map(({ task, model }) => [task.error?.cause, task.attempts, model.arrivals.length]);
      for (const part of parts.filter(({ task }) => task.state === 'failed')) {
        await part.task.retry({ budget: { tokens: 1000 } });
        part.reader = new Reader(part.task);
      }
      await finish();
    });
    forEachClient((_, index) => assert.deepEqual(stops[index], ['budget', 1, 2]));
  });
});
