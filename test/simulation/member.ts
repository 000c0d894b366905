/** An agent in a run. It connects on its first action, performs its actions, and reports to the model. */
import {
  type Body,
  type Client,
  type ClientError,
  type Heard,
  type JobKind,
  JsonClient,
  type Listener,
  SdkClient,
  type Speaker,
  type Subscribed,
  type Terms,
} from './clients.js';
import { StreamClient } from './http.js';
import type { SimulatedMesh } from './mesh.js';
import type { Model } from './model.js';
import type { SimulatedNode } from './node.js';
import type { AgentAction, AgentPlan } from './plan.js';
import { AgentModel, Subscription } from './presence.js';
import type { Network } from './sockets.js';
import type { Process, World } from './world.js';

/** After a hang, a subscriber may lose messages for this long (ms) while its backlog shrinks. */
const GRACE = 3000;
/**
 * Buffer sizes of the SDK (bytes). Fast agents get the small one, so that publishers soon feel backpressure.
 * Slow agents get the usual one, so that they keep the messages they received.
 */
const SMALL_BUFFER = 256 * 1024;
const USUAL_BUFFER = 16 * 1024 * 1024;
/** The delay (ms) and the attempt limit for retrying a call after a temporary error. */
const RETRY_DELAY = 300;
const MAX_ATTEMPTS = 100;
const ALARM = { do: 'publish', priority: 'critical', count: 1, pause: 0, size: 0 } as const;
/** The interval between a worker's calls to `working()` (ms). */
const WORKING_INTERVAL = 10_000;
/** The time until a dead agent process is restarted (ms). */
const RESTART = 1000;
/** The longest round trip of a request and its reply (ms). */
const ROUND_TRIP = 100;
/** The time until other nodes learn of a new agent (ms). */
const SPREADING = 200;

/** Codes of temporary errors. */
const TEMPORARY = new Set([
  'CONNECT_FAILED',
  'ECONNRESET',
  'MAILBOX_FULL',
  'MAILBOX_UNAVAILABLE',
  'JOURNAL_FULL',
  'TIMEOUT',
  'OVERLOADED',
]);
/** Codes that a correct broker can cause: a mailbox needs a first consumer, and some jobs fail. */
const EXPECTED = new Set(['NO_MAILBOX', 'HANDLER_FAILED']);

const CLIENTS = { frames: SdkClient, json: JsonClient, streams: StreamClient };

/** The parts of a run that its members share. */
export interface Stage {
  readonly world: World;
  readonly network: Network;
  readonly model: Model;
  readonly mesh: SimulatedMesh;
  readonly nodes: readonly SimulatedNode[];
  /** A subscriber that finishes nothing for this long (ms) is stuck. */
  readonly stallLimit: number;
  readonly members: SimulatedAgent[];
  /** The number of running handlers. */
  working: number;
}

export class SimulatedAgent {
  readonly #stage: Stage;
  readonly #plan: AgentPlan;
  readonly #node: SimulatedNode;
  #presence: AgentModel;
  #client: Promise<Client> | null;
  #leaving: Promise<void> | null;
  /** Calls that have not settled. */
  readonly #pending: Set<Promise<void>>;
  /** Resolves when its present process is killed. */
  #death = deferred();
  readonly #subscriptions: Map<Subscription, Subscribed>;
  /** The patterns on which it has joined the group. */
  readonly #work: Set<string>;
  /** Extra time that its next handler takes (ms). */
  #hang: number;
  /** The bursts that are publishing a message, or waiting until they may go on. */
  #publishing = 0;

  constructor(stage: Stage, plan: AgentPlan) {
    this.#stage = stage;
    this.#plan = plan;
    this.#node = stage.nodes[plan.node % stage.nodes.length];
    this.#presence = new AgentModel(plan.name, this.#node.name, plan.work);
    this.#client = null;
    this.#leaving = null;
    this.#pending = new Set();
    this.#subscriptions = new Map();
    this.#work = new Set();
    this.#hang = 0;
  }

  get name(): string {
    return this.#plan.name;
  }

  /** Whether a request from an agent on `node` must reach this agent. */
  #isKnownOn(node: SimulatedNode): boolean {
    const { world, mesh } = this.#stage;
    const { since, wasCut } = this.#presence;
    if (this.#client === null || this.#leaving !== null || wasCut) return false;
    if (node === this.#node) return since <= world.now;
    return since + SPREADING <= world.now && !mesh.mayLose(node.name, this.#node.name, world.now);
  }

  async act(action: AgentAction): Promise<void> {
    if (action.do === 'leave') return this.leave();
    while (this.#leaving !== null) await this.#leaving;
    this.#client ??= this.#arrive();
    const presence = this.#presence;
    const carriedOut = this.#carryOut(this.#client, presence, action);
    // The calls of a killed process never settle.
    const done = Promise.race([carriedOut, this.#death.promise]).catch((error: ClientError) => {
      // Calls fail with their connection.
      if (!presence.wasCut) throw error;
    });
    const settled = done.catch(() => {});
    this.#pending.add(settled);
    await done.finally(() => this.#pending.delete(settled));
  }

  async returnToMailbox(): Promise<void> {
    if (!this.#plan.hasMailbox) return;
    this.#client ??= this.#arrive();
    await this.#client;
  }

  async leave(): Promise<void> {
    const client = this.#client;
    const { world } = this.#stage;
    if (client === null || this.#leaving !== null) return;
    const leave = async (): Promise<void> => {
      try {
        await Promise.all(this.#pending);
        // The connection may have been lost meanwhile.
        if (this.#client !== client) return;
        this.#presence.leftAt = world.now;
        await (await client).leave();
      } finally {
        this.#forget();
        this.#leaving = null;
      }
    };
    this.#leaving = leave();
    await this.#leaving;
  }

  #forget(): void {
    this.#client = null;
    this.#subscriptions.clear();
    this.#work.clear();
  }

  async #arrive(): Promise<Client> {
    const { name, speaks, work, maxInFlight, prefetch, hasMailbox } = this.#plan;
    const { world, model } = this.#stage;
    const { name: node, port } = this.#node;
    const presence = new AgentModel(name, node, work);
    this.#presence = presence;
    model.presences.push(presence);
    const maxBuffered = work > 0 ? USUAL_BUFFER : SMALL_BUFFER;
    const settings = { agentId: name, port, maxInFlight, maxBuffered, hasMailbox, prefetch };
    const client = await this.#repeat<Client>(() =>
      CLIENTS[speaks].connect(world, settings, this.#listener(presence)),
    );
    presence.since = world.now;
    presence.backAt = world.now;
    presence.process = client.process;
    return client;
  }

  /** Retries `call` until it succeeds, fails permanently, or runs out of attempts. */
  async #repeat<T>(call: () => Promise<T>): Promise<T> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await call();
      } catch (error) {
        if (!TEMPORARY.has((error as ClientError).code) || attempt === MAX_ATTEMPTS) throw error;
        await this.#stage.world.sleep(RETRY_DELAY);
      }
    }
  }

  #listener(presence: AgentModel): Listener {
    const { name } = this;
    const stage = this.#stage;
    const { world, model } = stage;
    return {
      gap: (missed, reason) => model.onGap(presence, missed, reason),
      disconnected: (forGood) => {
        model.onDisconnect(presence);
        if (!forGood || presence.hasLeft) return;
        presence.leftAt = world.now;
        this.#forget();
      },
      reconnected: () => {
        model.onReconnect(presence);
        const [first] = this.#subscriptions.values();
        first?.everywhere().then(
          () => {
            presence.farExcusedUntil = world.now;
          },
          // The connection broke again.
          () => {},
        );
      },
      error: (code, message) => {
        if (code === 'CHECKSUM_MISMATCH') {
          presence.gotDamaged = true;
          model.found('sender-mixed-up', `${name} got a message that it could not read: ${message}`);
        } else if (!TEMPORARY.has(code) && !EXPECTED.has(code))
          // A refusal arrives as an error event if its call has already timed out.
          model.found('unexpected-error', `${name}: ${code}: ${message}`);
      },
      question: async ({ id, delay = 0 }) => {
        await this.#takeTime(delay);
        return { id };
      },
      letter: (heard) => {
        model.priorities.onLetter(presence, model.work.order(heard.body.id));
        return this.#fulfil(presence, heard);
      },
      lateAnswer: (from, { id }) => model.onAnswer(name, from, id),
    };
  }

  async #carryOut(arriving: Promise<Client>, presence: AgentModel, action: AgentAction): Promise<void> {
    const client = await arriving;
    // Plans give publishing actions only to clients that can publish.
    const speaker = client as Speaker;
    switch (action.do) {
      case 'subscribe':
        return this.#subscribe(client, presence, action);
      case 'unsubscribe':
        return this.#unsubscribe();
      case 'publish':
        return this.#publish(speaker, action);
      case 'alarm':
        return this.#publish(speaker, { ...action, ...ALARM });
      case 'order':
        return this.#order(presence, action.topic, action, action.job, (id) =>
          speaker.order(action.topic, { id, ...jobOf(action) }, `order-${id}`, action.terms),
        );
      case 'letter': {
        const { name } = this.#stage.members[action.target];
        return this.#order(presence, `_agent.${name}`, action, 'waits', (id) =>
          speaker.letter(name, { id }, `order-${id}`, action.terms),
        );
      }
      case 'work':
        return this.#join(speaker, presence, action.pattern);
      case 'ask':
        return this.#ask(speaker, action);
      case 'hang':
        this.#hang = action.time;
        return;
      case 'die':
        return this.#die(client.process, presence, action.isUnplugged);
      case 'cut':
        this.#stage.network.cut(client.process);
    }
  }

  async #subscribe(
    client: Client,
    presence: AgentModel,
    { pattern, whenSlow }: Extract<AgentAction, { do: 'subscribe' }>,
  ): Promise<void> {
    if (presence.subscriptions.some((other) => other.pattern === pattern && !other.hasEnded)) return;
    const { world, model } = this.#stage;
    const subscription = new Subscription(presence, pattern, whenSlow);
    presence.subscriptions.push(subscription);
    const subscribed = await client.subscribe(pattern, whenSlow, (heard) => {
      model.onMessage(subscription, heard);
      return this.#handle(presence);
    });
    subscription.since = world.now;
    this.#subscriptions.set(subscription, subscribed);
    await subscribed.everywhere();
    subscription.farSince = world.now;
  }

  async #unsubscribe(): Promise<void> {
    const [first] = this.#subscriptions;
    if (first === undefined) return;
    const [subscription, subscribed] = first;
    this.#subscriptions.delete(subscription);
    subscription.hasEnded = true;
    await subscribed.unsubscribe();
  }

  async #publish(client: Speaker, action: Extract<AgentAction, { do: 'publish' }>): Promise<void> {
    const { topic, priority, count, pause, size } = action;
    const { world, model } = this.#stage;
    const pad = size === 0 ? undefined : 'x'.repeat(size);
    for (let left = count; left > 0; left--) {
      const id = model.onPublish(this.name, this.#node.name, topic, priority);
      this.#publishing++;
      try {
        await client.publish(topic, { id, pad }, { priority, retain: false });
      } catch (error) {
        model.onRefused(id);
        // Another burst of this agent was told to pause, and this one has not heard of that.
        const wasWarned = this.#publishing > 1 && priority !== 'critical';
        if (wasWarned && (error as ClientError).code === 'BUFFER_FULL') return;
        throw error;
      } finally {
        this.#publishing--;
      }
      if (pause > 0 && left > 1) await world.sleep(pause);
    }
  }

  /** Sends assured messages, and retries each one that the broker refuses temporarily. */
  async #order(
    publisher: AgentModel,
    topic: string,
    { count, terms }: { count: number; terms: Terms },
    job: JobKind,
    send: (id: number) => Promise<number>,
  ): Promise<void> {
    const { model } = this.#stage;
    for (let left = count; left > 0; left--) {
      const id = model.work.onOrder(publisher, topic, job, terms);
      const order = (): Promise<number> => {
        model.work.onAttempt(id);
        return send(id);
      };
      try {
        model.work.onStored(id, await this.#repeat(order));
      } catch (error) {
        // A mailbox does not exist before its first consumer.
        if ((error as ClientError).code !== 'NO_MAILBOX') throw error;
      }
    }
  }

  async #fulfil(presence: AgentModel, heard: Heard): Promise<void> {
    const { world, network, model } = this.#stage;
    const { maxInFlight, speaks, work } = this.#plan;
    const { process } = world;
    const { id, time = work, job } = heard.body;
    const begun = model.work.onBegun(presence, heard, speaks === 'frames');
    if (++presence.atWork > maxInFlight && speaks === 'frames')
      model.found(
        'too-many-at-once',
        `${this.name} works on ${presence.atWork} messages at once, including order ${id}`,
      );
    try {
      const end = job === 'blocks' ? presence.block(world.now, time) : world.now + time;
      if (job === 'blocks') process.stillUntil = end;
      // The interval is shorter than every lease.
      for (; job === 'renews' && end - world.now > WORKING_INTERVAL; heard.working!()) {
        await this.#takeTime(WORKING_INTERVAL);
        model.work.onRenewed(begun);
      }
      await this.#takeTime(end - world.now);
      if (job === 'kills') {
        model.work.onKilledBy(begun);
        network.kill(process);
        this.#restart(presence);
        await new Promise(() => {});
      }
      begun.hasFailed = job === 'fails';
      if (begun.hasFailed) throw new Error('this job always fails');
      model.work.onDone(id, begun);
    } finally {
      presence.atWork--;
    }
  }

  async #die(process: Process, presence: AgentModel, isUnplugged: boolean): Promise<void> {
    if (process.isDead) return;
    presence.wasKilled = true;
    // An unplugged machine does not close its connections.
    if (isUnplugged) process.isDead = true;
    else this.#stage.network.kill(process);
    this.#restart(presence);
  }

  /** Replaces the agent's dead process after a delay. The new process rejoins the same groups. */
  #restart(presence: AgentModel): void {
    const { world, model } = this.#stage;
    const patterns = [...this.#work];
    presence.leftAt = world.now;
    this.#forget();
    this.#pending.clear();
    this.#death.resolve();
    this.#death = deferred();
    world.after(
      RESTART,
      () => {
        for (const pattern of patterns)
          this.act({ do: 'work', pattern }).catch(({ code, message }: ClientError) =>
            model.found('unexpected-error', `${this.name} could not restart: ${code} ${message}`),
          );
      },
      world.test,
    );
  }

  async #join(client: Speaker, presence: AgentModel, pattern: string): Promise<void> {
    if (this.#work.has(pattern)) return;
    this.#work.add(pattern);
    // The hash of the name decides on which node and shard the group's mailbox is.
    const group = `workers-${this.#stage.world.seed}`;
    await this.#repeat(() => client.work(pattern, group, (heard) => this.#fulfil(presence, heard)));
  }

  async #ask(
    client: Speaker,
    { target, delay, timeout }: Extract<AgentAction, { do: 'ask' }>,
  ): Promise<void> {
    const { world, model, members } = this.#stage;
    const asked = members[target];
    const before = asked.#isKnownOn(this.#node) ? asked.#presence : null;
    const id = model.onQuestion(this.name, asked.name);
    const question: Body = { id, delay };
    try {
      const { from, body } = await client.ask(asked.name, question, timeout);
      model.onAnswer(this.name, from, body.id, id);
    } catch (error) {
      const { code, message } = error as ClientError;
      const isLate = code === 'TIMEOUT' && delay + ROUND_TRIP > timeout;
      if (asked.#presence === before && asked.#isKnownOn(this.#node) && !isLate) {
        const question = `${this.name} asked ${asked.name}, which answers after ${delay.toFixed(0)} ms`;
        model.found('unexpected-error', `${question}: ${code} ${message}`);
      }
    }
    world.note(`answer ${id} ${world.now.toFixed(3)}`);
  }

  /** Spends the time that the plan gives this agent for a message. */
  #handle(presence: AgentModel): Promise<void> | undefined {
    const hang = this.#hang;
    const { work } = this.#plan;
    if (hang === 0 && work === 0) return undefined;
    this.#hang = 0;
    const { now } = this.#stage.world;
    if (work + hang >= this.#stage.stallLimit) presence.excuse('stuck', now, now + work + hang + GRACE);
    return this.#takeTime(work + hang);
  }

  /** Resumes the calling handler after `ms`, or later if its process is paused. */
  #takeTime(ms: number): Promise<void> {
    const stage = this.#stage;
    const { world } = stage;
    const { process } = world;
    stage.working++;
    const done = (): void => {
      stage.working--;
      stage.model.activity++;
    };
    world.after(ms, done, world.test);
    return new Promise((resolve) => world.after(ms, resolve, process));
  }
}

function jobOf({ time, job }: Extract<AgentAction, { do: 'order' }>): Pick<Body, 'time' | 'job'> {
  return time === 0 ? {} : { time, job };
}

function deferred(): { promise: Promise<void>; resolve(): void } {
  let resolve = (): void => {};
  const promise = new Promise<void>((done) => {
    resolve = done;
  });
  return { promise, resolve };
}
