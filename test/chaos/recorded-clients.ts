/**
 * Clients on every node of a cluster, which record what they see in a `ClientHistory`.
 *
 * Workers and HTTP clients stay with their node, so both sides of a cut get calls. HTTP also shows each answer,
 * where the SDK would repeat the call. Roaming askers use the SDK with all URLs and its default options.
 */
import assert from 'node:assert/strict';
import { Agent as HttpAgent, type IncomingMessage, request } from 'node:http';
import { performance } from 'node:perf_hooks';
import { json } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';
import { type Agent, connect, type FlowbusError, type RunningTask } from '../../lib/client/index.js';
import { hasEnded, type TaskEvent, type TaskRecord } from '../../lib/wire/task.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { ClientHistory, type SeenStep, stalledMailboxes, violationsOf } from './client-history.js';
import { PATIENT, type ProxiedCluster } from './proxied-cluster.js';

/** Milliseconds after which an HTTP client gives a call up. */
const CALL_LIMIT = 10_000;
const MAX_SLOWDOWN = 10;
/** The jobs of these groups are consumed as they come. */
const BUSY_GROUPS = ['busy-0', 'busy-1', 'busy-2'];
/** The jobs of these groups wait through all faults. */
const IDLE_GROUPS = ['idle-0', 'idle-1', 'idle-2'];
const GROUPS = [...BUSY_GROUPS, ...IDLE_GROUPS];

interface Answer {
  task?: TaskRecord;
  steps?: TaskEvent<unknown>[];
  after?: number;
  stored?: number;
  code?: string;
}

const now = (): number => performance.now();
const pathOf = (address: string, rest: string): string => `tasks/${encodeURIComponent(address)}/${rest}`;
const stepsOf = ({ steps = [] }: Answer): SeenStep[] =>
  steps.map(({ n, kind, data }) => ({
    n,
    kind,
    text: typeof data === 'string' ? data : JSON.stringify(data),
  }));

export class RecordedClients {
  readonly history = new ClientHistory();
  readonly mailboxes: readonly string[];
  readonly #members: readonly Member[];
  readonly #capabilities: readonly string[];
  /** Milliseconds between the calls of one client. The whole load is about the same for any number of nodes. */
  readonly #pace: number;
  readonly #agents: Agent[] = [];
  readonly #running = new Set<Promise<unknown>>();
  readonly #crashes: unknown[] = [];
  /** By capability: the task that was submitted last, and one to which all nodes send notes. */
  readonly #latest = new Map<string, string>();
  readonly #shared = new Map<string, string>();
  /** By mailbox and node: the latest answer to the client that submits work. It explains a stall. */
  readonly #lastAnswers = new Map<string, string>();
  /** Runs when the job of that name is received. */
  readonly #onReceipt = new Map<string, () => void>();
  /** How often the roaming askers' calls had each outcome. */
  readonly #outcomes = new Map<string, number>();
  #phase: 'running' | 'finishing' | 'closed' = 'running';
  #names = 0;
  /** Stretches all pauses. */
  #slowdown = 1;
  /** `fetch` costs more processor time. */
  readonly #http = new HttpAgent({ keepAlive: true });

  constructor(cluster: ProxiedCluster) {
    this.#members = cluster.members;
    this.#capabilities = cluster.capabilities();
    this.mailboxes = [...this.#capabilities, ...GROUPS];
    this.#pace = 10 * cluster.names.length * this.#capabilities.length;
  }

  async start(): Promise<void> {
    for (const member of this.#members) await this.#startWorker(member);
    for (const capability of this.#capabilities)
      this.#shared.set(capability, (await this.#submit(this.#members[0], capability)).address);
    this.#spawn(this.#adaptLoad());
    const urls = this.#members.map(({ url }) => url);
    for (const [i, member] of this.#members.entries()) {
      for (const capability of this.#capabilities) {
        this.#repeat(1, (round) => this.#runTask(member, capability, round));
        this.#repeat(4, (round) => this.#read(member, capability, round));
        this.#repeat(8, () => this.#write(member, this.#shared.get(capability)!, 'note'));
      }
      for (const group of GROUPS) this.#repeat(4, () => this.#publish(member, group));
      const asker = await this.#connect([...urls.slice(i), ...urls.slice(0, i)], { agentId: `asker-${i}` });
      // It does not wait for earlier calls, or an outage would count as one call.
      this.#repeat(3, (round) => this.#spawn(this.#roam(asker, round)));
    }
  }

  /** Waits until each mailbox has done new work for all nodes of one of the sides. */
  async untilWorkGoesOn(sides: readonly (readonly string[])[]): Promise<void> {
    const since = now();
    const stalled = () => stalledMailboxes(this.history, this.mailboxes, sides, since);
    const answersOf = (mailbox: string) =>
      sides.flat().map((node) => `${mailbox} on ${node}: ${this.#lastAnswers.get(`${mailbox} ${node}`)}\n`);
    await until(
      () => `work to go on\n${stalled().flatMap(answersOf).join('')}`,
      () => stalled().length === 0,
      PATIENT,
    );
  }

  /** Lets all work end, reads what is left of it, and checks the history. */
  async check(): Promise<void> {
    await this.untilWorkGoesOn([this.#members.map(({ name }) => name)]);
    this.#phase = 'finishing';
    await until('the end of all calls', () => this.#running.size === 0, PATIENT);
    assert.deepEqual(this.#crashes, []);
    const { sightings, ackedJobs, receivedJobs } = this.history;
    const consumer = await this.#connect(this.#members[0].url);
    for (const group of IDLE_GROUPS) await this.#consume(consumer, group, 256);
    const unread = [...new Set(sightings.map(({ task }) => task))];
    await Promise.all(
      this.#members.map(async (member) => {
        while (unread.length > 0) await this.#readFinal(member, unread.pop()!);
      }),
    );
    // The checker names the jobs that do not come.
    await until('all jobs', () => [...ackedJobs].every((job) => receivedJobs.has(job)), PATIENT).catch(
      () => {},
    );

    const violations = violationsOf(this.history);
    const report = [...new Set(violations.map(({ rule }) => rule))].flatMap((rule) => {
      const details = violations.filter((one) => one.rule === rule).map(({ detail }) => detail);
      return [`${rule}: ${details.length}`, ...details.slice(0, 3)];
    });
    assert.ok(violations.length === 0, report.join('\n'));
    const kinds = new Set(sightings.flatMap(({ steps }) => steps.map(({ kind }) => kind)));
    for (const kind of ['progress', 'note', 'answer', 'cancelled', 'done'])
      assert.ok(kinds.has(kind), `no client saw a step of the kind ${kind}`);
  }

  /** The share of the roaming askers' calls that succeeded, and all their outcomes. */
  get availability(): string {
    const all = [...this.#outcomes].sort();
    const sum = (outcomes: typeof all): number => outcomes.reduce((n, [, count]) => n + count, 0);
    const share = (100 * sum(all.filter(([outcome]) => outcome.endsWith(' ok')))) / sum(all);
    return `${share.toFixed(3)} % of ${sum(all)} calls succeeded (${all.map((one) => one.join(': ')).join(', ')})`;
  }

  async close(): Promise<void> {
    this.#phase = 'closed';
    await Promise.all(this.#agents.map((agent) => agent.close()));
    this.#http.destroy();
    await Promise.all(this.#running);
  }

  async #connect(...args: Parameters<typeof connect>): Promise<Agent> {
    const agent = await connect(...args);
    this.#agents.push(agent.on('error', () => {}));
    return agent;
  }

  #spawn(work: Promise<unknown>): void {
    const running: Promise<unknown> = work
      .catch((error) => this.#crashes.push(error))
      .then(() => this.#running.delete(running));
    this.#running.add(running);
  }

  /** Runs `action` again and again, with a random pause of `paces` on average. */
  #repeat(paces: number, action: (round: number) => unknown): void {
    const loop = async (): Promise<void> => {
      for (let round = 0; this.#phase === 'running'; round++) {
        await action(round);
        await this.#rest((0.5 + Math.random()) * paces);
      }
    };
    this.#spawn(loop());
  }

  async #rest(paces: number): Promise<void> {
    const began = now();
    do await pause(this.#pace);
    while (this.#phase === 'running' && now() - began < (paces * this.#slowdown - 0.5) * this.#pace);
  }

  /** The nodes' links run through this process, so on a busy machine the clients must leave it time. */
  async #adaptLoad(): Promise<void> {
    while (this.#phase === 'running') {
      const before = performance.eventLoopUtilization();
      await pause(250);
      const factor = performance.eventLoopUtilization(before).utilization > 0.8 ? 1.3 : 0.8;
      this.#slowdown = Math.min(Math.max(this.#slowdown * factor, 1), MAX_SLOWDOWN);
    }
  }

  #newName(prefix: string): string {
    return `${prefix}-${++this.#names}`;
  }

  async #startWorker({ name, url }: Member): Promise<void> {
    const client = `worker-${name}`;
    const reconnect = { minDelay: 100, maxDelay: 500 };
    const worker = await this.#connect(url, { agentId: client, learnAddresses: false, reconnect });
    const handle = async (task: RunningTask): Promise<string> => {
      const [run, began] = [this.#newName(client), now()];
      task.progress(run);
      const steps = [
        { kind: 'question', text: run },
        { kind: 'answer', text: String(await task.ask(run)) },
      ];
      this.history.sightings.push({ client, task: task.address!, began, ended: now(), steps });
      return run;
    };
    for (const capability of this.#capabilities) await worker.work(capability, handle, { concurrency: 64 });
    for (const group of GROUPS) await this.#consume(worker, group, BUSY_GROUPS.includes(group) ? 16 : 0);
  }

  async #consume(agent: Agent, group: string, prefetch: number): Promise<void> {
    const receive = (job: string): void => {
      this.history.receivedJobs.add(job);
      this.#onReceipt.get(job)?.();
    };
    await agent.subscribe(`job.${group}`, (message) => receive(message.text()), { group, prefetch });
  }

  async #publish(member: Member, group: string): Promise<void> {
    const [job, began] = [this.#newName(`${group}-${member.name}`), now()];
    const answer = await this.#fetch(member, `publish/job.${group}?assured=true&id=${job}`, job);
    this.#remember(member, group, answer);
    if (answer.stored === undefined) return;
    this.history.ackedJobs.add(job);
    const complete = () => this.history.completed.push({ mailbox: group, node: member.name, began });
    if (IDLE_GROUPS.includes(group) || this.history.receivedJobs.has(job)) complete();
    else this.#onReceipt.set(job, complete);
  }

  async #submit(member: Member, capability: string): Promise<TaskRecord> {
    const id = this.#newName(member.name);
    for (; ; await this.#rest(1)) {
      const began = now();
      const answer = await this.#fetch(member, `tasks?capability=${capability}&id=${id}`, id);
      this.#remember(member, capability, answer);
      if (answer.task === undefined) continue;
      this.#see(member.name, began, answer.task);
      this.#latest.set(capability, answer.task.address);
      return answer.task;
    }
  }

  /** Follows a new task to its end. In every third round, a cancel races with the answer. */
  async #runTask(member: Member, capability: string, round: number): Promise<void> {
    const began = now();
    const { address } = await this.#submit(member, capability);
    for (;;) {
      await this.#rest(1);
      const answer = await this.#call(member, address, 'steps');
      this.#remember(member, capability, answer);
      const state = answer.task?.state;
      if (state === 'done' || state === 'cancelled')
        this.history.completed.push({ mailbox: capability, node: member.name, began });
      if (state === undefined ? answer.code === 'UNKNOWN_TASK' : hasEnded(state)) return;
      if (state !== 'asking') continue;
      const cancel = round % 3 === 1 && this.#call(member, address, 'cancel', '');
      await Promise.all([
        cancel,
        this.#write(member, address, 'answer', `?question=${answer.task!.question}`),
      ]);
    }
  }

  /** Reads a task that the clients of other nodes write to. */
  #read(member: Member, capability: string, round: number): Promise<Answer> {
    return round % 2 === 0
      ? this.#call(member, this.#latest.get(capability)!, 'steps')
      : this.#call(member, this.#shared.get(capability)!, 'steps?only=question');
  }

  #write(member: Member, address: string, kind: 'answer' | 'note', query = ''): Promise<Answer> {
    return this.#call(member, address, kind, this.#newName(member.name), query);
  }

  async #readFinal(member: Member, address: string): Promise<void> {
    const steps: SeenStep[] = [];
    let after = 0;
    const readPage = async (): Promise<boolean> => {
      const page = await this.#fetch(member, pathOf(address, `steps?after=${after}`));
      if (page.task === undefined) return page.code === 'UNKNOWN_TASK';
      steps.push(...stepsOf(page));
      this.history.final.set(address, { createdAt: page.task.createdAt, steps });
      after = page.after!;
      return after === page.task.steps;
    };
    await until(`the steps of ${address} on ${member.name}`, readPage, PATIENT);
  }

  /** One recorded call about a task. A `text` is stored as a step of the kind `route`. */
  async #call(member: Member, task: string, route: string, text?: string, query = ''): Promise<Answer> {
    const [client, began] = [member.name, now()];
    const answer = await this.#fetch(member, pathOf(task, route + query), text);
    if (answer.task) this.#see(client, began, answer.task, text ? [{ kind: route, text }] : stepsOf(answer));
    if (answer.code === 'UNKNOWN_TASK') this.history.denials.push({ client, task, began, ended: now() });
    return answer;
  }

  /** Posts the body, if there is one. After an error, the call may or may not have taken effect. */
  async #fetch({ url }: Member, path: string, body?: string): Promise<Answer> {
    assert.notEqual(this.#phase, 'closed');
    const method = body === undefined ? 'GET' : 'POST';
    const options = {
      method,
      headers: { 'content-type': 'text/plain' },
      agent: this.#http,
      timeout: CALL_LIMIT,
    };
    try {
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        const call = request(`${url.replace('ws', 'http')}/v1/${path}`, options, resolve);
        call.on('timeout', () => call.destroy(new Error('no answer')));
        call.on('error', reject).end(body);
      });
      return (await json(response)) as Answer;
    } catch (error) {
      return { code: String(error) };
    }
  }

  #see(client: string, began: number, task: TaskRecord, steps: SeenStep[] = []): void {
    const record = { createdAt: task.createdAt, state: task.state, steps: task.steps };
    this.history.sightings.push({ client, task: task.address, began, ended: now(), record, steps });
  }

  #remember({ name }: Member, mailbox: string, answer: Answer): void {
    const shown = ['code', 'message', 'stored', 'task', 'id', 'state', 'worker'];
    this.#lastAnswers.set(`${mailbox} ${name}`, JSON.stringify(answer, shown));
  }

  /** Publishes a job, and submits, reads and awaits a task. */
  async #roam(asker: Agent, round: number): Promise<void> {
    const client = asker.agentId;
    const attempt = async <T>(call: string, run: (began: number) => Promise<T>, task?: string) => {
      const began = now();
      let outcome = 'ok';
      const value = await run(began).catch((error: FlowbusError) => {
        outcome = error.code ?? assert.fail(error);
        if (task && outcome === 'UNKNOWN_TASK')
          this.history.denials.push({ client, task, began, ended: now() });
      });
      this.#outcomes.set(`${call} ${outcome}`, (this.#outcomes.get(`${call} ${outcome}`) ?? 0) + 1);
      return value;
    };
    const name = this.#newName(client);
    this.#spawn(
      attempt('publish', async () => {
        await asker.publish(`job.${GROUPS[round % GROUPS.length]}`, name, { assured: true });
        this.history.ackedJobs.add(name);
      }),
    );
    const task = await attempt('task', async (began) => {
      const capability = this.#capabilities[round % this.#capabilities.length];
      const submitted = await asker.task({ capability }, name, { onQuestion: () => name });
      this.#see(client, began, submitted);
      return submitted;
    });
    if (!task) return;
    await attempt('refresh', async (began) => this.#see(client, began, await task.refresh()), task.address);
    const awaitResult = async (began: number): Promise<void> => {
      const result = await task.result();
      this.#see(client, began, task, [{ n: result.n, kind: 'done', text: result.text() }]);
    };
    await attempt('result', awaitResult, task.address);
  }
}
