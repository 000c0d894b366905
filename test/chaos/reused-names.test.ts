/**
 * A name stands for one content. Each case draws a kind of name, two doors and two contents. Every call comes from a new
 * client without a name, as from a program that is started again.
 */
import assert from 'node:assert/strict';
import { type Agent, connect, type RunningTask } from '../../lib/client/index.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { Random } from '../simulation/random.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const SEED = Number(process.env.SEED ?? 1);
const CASES = 100;
const TO = { capability: 'desk' };
const KINDS = ['task', 'message', 'promise', 'answer', 'note'] as const;
const reconnect = { minDelay: 10, maxDelay: 100 };

type Kind = (typeof KINDS)[number];
type Content = string | object;
/** Resolves with whether the name was known. An answer or a note goes to the task with the id `name`. */
type Door = (url: string, kind: Kind, name: string, content: Content) => Promise<boolean>;

interface Case {
  readonly kind: Kind;
  readonly name: string;
  readonly doors: readonly string[];
  readonly first: Content;
  readonly again: Content;
  readonly isEqual: boolean;
}

const overSdk: Door = async (url, kind, name, content) => {
  await using agent = await connect(url);
  if (kind === 'promise') return (await agent.resolve(TO, name, content)).duplicate;
  if (kind === 'message')
    return (await agent.publish('job.new', content, { assured: true, messageId: name })).duplicate === true;
  const { tasks } = await agent.tasks({ id: name, history: true });
  return (await agent.task(TO, content, { id: name })).createdAt === tasks[0]?.createdAt;
};

const overJson: Door = async (url, kind, name, data) => {
  const step = { op: 'step', kind, task: name, token: 'once' };
  const operations = {
    task: { op: 'task', to: TO, id: name },
    message: { op: 'publish', topic: 'job.new', assured: true, id: name },
    promise: { op: 'resolve', to: TO, name },
    answer: { ...step, question: 2 },
    note: step,
  };
  const client = await JsonClient.join(url, {});
  const answer = await client.ask({ ...operations[kind], data });
  await client.leave();
  if (answer.op === 'error') throw answer;
  return answer.duplicate === true;
};

const overHttp: Door = async (url, kind, name, content) => {
  const paths = {
    task: `tasks?capability=desk&id=${name}`,
    message: `publish/job.new?assured=true&id=${name}`,
    promise: `promises/${name}?capability=desk`,
    answer: `tasks/${name}/answer?id=once&question=2`,
    note: `tasks/${name}/note?id=once`,
  };
  const isText = typeof content === 'string';
  const response = await fetch(`${url.replace('ws', 'http')}/v1/${paths[kind]}`, {
    method: 'POST',
    headers: { 'content-type': isText ? 'text/plain' : 'application/json', connection: 'close' },
    body: isText ? content : JSON.stringify(content, null, 1),
  });
  const answer = await response.json();
  if (!response.ok) throw answer;
  return answer.duplicate === true;
};

const DOORS: Record<string, Door> = { sdk: overSdk, json: overJson, http: overHttp };
const isStep = (kind: Kind): boolean => kind === 'answer' || kind === 'note';

function draw(random: Random, n: number): Case {
  const kind = random.pick(KINDS);
  // The SDK makes up the ids of answers and notes itself.
  const doors = [0, 1].map(() => random.pick(isStep(kind) ? ['json', 'http'] : Object.keys(DOORS)));
  const mayBeLarge = kind !== 'promise' && !doors.includes('json');
  const text = 'é'.repeat(mayBeLarge && random.chance(0.5) ? 50_000 : 5);
  const isEqual = random.chance(0.5);
  const euros = isEqual ? 40 : 900;
  const [first, again] = random.chance(0.5)
    ? [`${text} 40`, `${text} ${euros}`]
    : [
        { text, euros: 40 },
        { euros, text },
      ];
  return { kind, name: `name-${n}`, doors, first, again, isEqual };
}

/** A task with the input `ask` takes a note or an answer. */
async function serve(url: string): Promise<Agent> {
  const worker = (await join(url, { reconnect })).on('error', () => {}).on('disconnect', () => {});
  const handle = (task: RunningTask) => (task.text() === 'ask' ? task.ask('Sure?') : 'done');
  await worker.work(TO.capability, handle, { durable: true, concurrency: CASES, suspendAfter: 600_000 });
  await worker.subscribe('job.*', () => {}, { group: 'clerks' });
  return worker;
}

async function checkAcross(
  url: string,
  seed: string,
  inBetween: (cases: Case[]) => Promise<void>,
): Promise<void> {
  const random = new Random(SEED, seed);
  const cases = Array.from({ length: CASES }, (_, n) => draw(random, n));
  const asker = await join(url, { reconnect: false });
  for (const { kind, name, doors, first } of cases) {
    if (isStep(kind)) {
      await overHttp(url, 'task', name, 'ask');
      await until('the question', async () => (await asker.tasks({ id: name })).tasks[0]?.state === 'asking');
    }
    assert.equal(await DOORS[doors[0]](url, kind, name, first), false);
  }
  await asker.close();
  await inBetween(cases);
  const wrong: string[] = [];
  for (const { kind, name, doors, again, isEqual } of cases) {
    const outcome = await DOORS[doors[1]](url, kind, name, again).then(
      (isKnown) => (isKnown ? 'found' : 'stored again'),
      ({ code, message }) => (/^(TASK_ID|NAME)_TAKEN$/.test(code) ? 'refused' : message),
    );
    if (outcome !== (isEqual ? 'found' : 'refused'))
      wrong.push(`${kind} ${name} by ${doors.join(' and ')}, ${isEqual ? 'equal' : 'other'}: ${outcome}`);
  }
  assert.deepEqual(wrong, []);
}

describe('A name that is used again finds the same content, and is refused with another,', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  async function onBroker(seed: string, inBetween: (broker: Broker, cases: Case[]) => Promise<void>) {
    const broker = await Broker.start({ dataDir: tempDir('names'), shards: 2, taskAge: 1000 });
    try {
      await serve(broker.url);
      await checkAcross(broker.url, seed, (cases) => inBetween(broker, cases));
    } finally {
      await broker.stop();
    }
  }

  it('after a crash', () =>
    onBroker('crash', async (broker) => {
      await broker.kill();
      await broker.begin();
    }));

  it('after the tasks have gone to the archive, and have left the list', () =>
    onBroker('archive', async (broker, cases) => {
      const ended = cases.filter(({ kind }) => kind === 'task' || kind === 'answer').length;
      await until(
        'the archive',
        async () => (await metric(broker, 'flowbus_archive_tasks')) === ended,
        PATIENT,
      );
      const list = `${broker.url.replace('ws', 'http')}/v1/tasks?state=done`;
      await until('taskAge', async () => (await (await fetch(list)).json()).tasks.length === 0, PATIENT);
    }));

  for (const mailbox of ['tasks', 'messages'])
    it(`after the home of the ${mailbox} has died`, async () => {
      const cluster = new ProxiedCluster(['a', 'b', 'c']);
      await cluster.start(['--replicas=2', '--shards=1']);
      try {
        const [{ url: first }] = cluster.members;
        await (await serve(first)).close();
        await cluster.untilWhole(2);
        const listed = await (await fetch(`${first.replace('ws', 'http')}/v1/mailboxes`)).json();
        const { node } = listed.mailboxes.find(
          ({ kind }: { kind: string }) => (kind === 'group') === (mailbox === 'messages'),
        );
        const home = cluster.member(node);
        const { url } = cluster.members.find((one) => one !== home)!;
        const worker = await serve(url);
        await checkAcross(url, mailbox, async () => {
          await home.kill();
          await worker.resolve(TO, 'the takeover', 'is over');
          await worker.publish('job.new', 'the takeover', { assured: true, timeout: PATIENT.limit });
        });
      } finally {
        await closeAgents();
        await cluster.stop();
      }
    });
});
