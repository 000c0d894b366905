import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { ACK_SIZE, writeAck } from '../../lib/wire/delivery.js';
import type { Session } from '../../shards/live/routing/session.js';
import type { Shard } from '../../shards/serving/shard.js';
import { tempDir } from '../support/temp-dir.js';
import type { Node } from '../unit/shards/cluster.js';
import { LivingCluster } from '../unit/shards/serving/cluster/living-cluster.js';
import { OwnTime } from '../unit/shards/serving/cluster/own-time.js';
import { publishAssured, Subscriber, spec } from '../unit/shards/two-shards.js';

/** The first seed, the number of runs, and the number of events in each run. */
const SEED = Number(process.env.FLOWBUS_LIFE_SEED ?? 8);
const LIVES = Number(process.env.FLOWBUS_LIVES ?? 2);
const EVENTS = 60;
/**
 * The time for all messages to arrive after the last fault, and the longest wait for a publish's answer (ms).
 */
const CALM = 150_000;
const PATIENCE = 45_000;

const NODES = ['a', 'b', 'c'];
/** The groups and their patterns. */
const GROUPS = [
  ['g0', 'x.*'],
  ['g1', 'x.*'],
  ['g2', 'y.*'],
] as const;

interface Message {
  readonly topic: string;
  /** When the message was last sent. Null if it was refused and must be sent again. */
  sentAt: number | null;
  times: number;
  isStored: boolean;
}

/** An agent that reconnects to any open node when its node or shard dies. */
class Agent {
  readonly name: string;
  sink = new Subscriber();
  session: Session | null = null;
  node: Node | null = null;
  slot = 0;

  constructor(name: string) {
    this.name = name;
  }

  connect(node: Node, slot: number): void {
    this.node = node;
    this.slot = slot;
    this.sink = new Subscriber();
    this.session = node.agentWith(this.sink, this.name, slot).session;
  }

  get shard(): Shard {
    return this.node!.shards[this.slot];
  }
}

class Publisher extends Agent {
  readonly waiting = new Map<string, Message>();

  send(id: string, message: Message, now: number): void {
    message.sentAt = now;
    message.times++;
    publishAssured(this.shard, this.session!, message.topic, id);
  }
}

class Consumer extends Agent {
  readonly group: string;
  readonly pattern: string;
  /** When the agent asked to consume, or null if it has yet to ask. */
  askedAt: number | null = null;
  consumes = false;

  constructor(name: string, group: string, pattern: string) {
    super(name);
    this.group = group;
    this.pattern = pattern;
  }
}

class Life {
  readonly problems: string[] = [];
  readonly #time: OwnTime;
  readonly #cluster: LivingCluster;
  readonly #keepsCopies: boolean;
  readonly #publishers = ['p0', 'p1', 'p2'].map((name) => new Publisher(name));
  readonly #consumers = GROUPS.flatMap(([group, pattern]) =>
    [0, 1].map((n) => new Consumer(`${group}-${n}`, group, pattern)),
  );
  readonly #messages = new Map<string, Message>();
  /** By group and message: the number of deliveries, and how many were not flagged as repeats. */
  readonly #got = new Map<string, { all: number; first: number }>();

  constructor(seed: number, replicas: number, dir: string) {
    this.#time = new OwnTime(seed);
    this.#keepsCopies = replicas > 1;
    const settings = (name: string) => ({
      lease: 20_000,
      heartbeatInterval: 3_600_000,
      meshPort: 0,
      replicas,
      dataDir: join(dir, name),
    });
    this.#cluster = new LivingCluster(NODES, this.#time, settings, (node, slots) => {
      for (const agent of [...this.#publishers, ...this.#consumers])
        if (agent.node === node && slots.includes(agent.slot)) this.#lose(agent);
    });
  }

  async run(): Promise<void> {
    const time = this.#time;
    try {
      await this.#cluster.repair();
      await this.#runUntil(() => this.#cluster.isWhole && this.#consumers.every(({ consumes }) => consumes));
      // From now on, every node knows all groups.
      await this.#pass(1000);
      for (let i = 0; i < EVENTS; i++) {
        if (time.random() < 0.5) this.#publish();
        else await this.#harm();
        await this.#pass(time.random() * (time.random() < 0.2 ? 5000 : 300));
      }
      await this.#cluster.repair();
      await this.#runUntil(
        () => this.#publishers.every(({ waiting }) => waiting.size === 0) && this.#hasCome,
      );
      for (const [id, { isStored, topic }] of this.#messages)
        for (const group of groupsOf(topic))
          if (isStored && !this.#got.has(`${group} ${id}`))
            this.problems.push(`${id} never came to ${group}`);
    } finally {
      this.#cluster.close();
      time.end();
    }
  }

  get #hasCome(): boolean {
    for (const [id, { isStored, topic }] of this.#messages)
      if (isStored && groupsOf(topic).some((group) => !this.#got.has(`${group} ${id}`))) return false;
    return true;
  }

  async #runUntil(holds: () => boolean): Promise<void> {
    for (const end = this.#time.now + CALM; !holds() && this.#time.now < end;) await this.#pass(100);
  }

  #pass(ms: number): Promise<void> {
    return this.#cluster.live(ms, () => {
      for (const publisher of this.#publishers) if (this.#isThere(publisher)) this.#hear(publisher);
      for (const consumer of this.#consumers) if (this.#isThere(consumer)) this.#consume(consumer);
    });
  }

  /** Starts a fault, ends one, or moves an agent. Only one fault is active at a time. */
  async #harm(): Promise<void> {
    const time = this.#time;
    const cluster = this.#cluster;
    if (!cluster.isWhole) {
      await cluster.repair(1);
      return;
    }
    const name = time.pick(NODES);
    const harms = [
      () => cluster.kill(name),
      () => (this.#keepsCopies && cluster.isCopied ? cluster.lose(name) : cluster.kill(name)),
      () => cluster.part(name),
      () => cluster.killShard(name, time.pick([0, 1])),
      () => cluster.killGateway(name),
      () => {
        cluster.nodes.get(name)!.retires = true;
      },
      () => this.#leave(time.pick([...this.#consumers, ...this.#publishers])),
    ];
    time.pick(harms)();
  }

  #leave(agent: Agent): void {
    if (agent.session === null) return;
    agent.shard.sessions.end(agent.session, null, '');
    this.#lose(agent);
  }

  #lose(agent: Agent): void {
    agent.session = agent.node = null;
    if (agent instanceof Consumer) {
      agent.askedAt = null;
      agent.consumes = false;
    } else if (agent instanceof Publisher)
      for (const message of agent.waiting.values()) message.sentAt = null;
  }

  #isThere(agent: Agent): boolean {
    if (agent.session !== null) return true;
    const places = [...this.#cluster.nodes.values()].flatMap(({ node, isOpen, deadShards }) =>
      isOpen ? [0, 1].filter((slot) => !deadShards.has(slot)).map((slot) => ({ node, slot })) : [],
    );
    if (places.length === 0) return false;
    const { node, slot } = this.#time.pick(places);
    agent.connect(node, slot);
    return true;
  }

  #publish(): void {
    const publisher = this.#time.pick(this.#publishers);
    const topic = this.#time.pick(['x.1', 'y.1']);
    for (let i = 0; i < 4; i++) {
      const id = `m${this.#messages.size}`;
      const message = { topic, sentAt: null, times: 0, isStored: false };
      this.#messages.set(id, message);
      publisher.waiting.set(id, message);
    }
  }

  /** Reads the answers to a publisher's messages. Refused messages are sent again. */
  #hear(publisher: Publisher): void {
    const { sink, waiting } = publisher;
    const { now } = this.#time;
    for (const answer of sink.stored.splice(0)) {
      const [id, stored] = answer.split('=');
      const message = waiting.get(id)!;
      waiting.delete(id);
      message.isStored = true;
      if (Number(stored) !== groupsOf(message.topic).length)
        this.problems.push(`${id} was stored in ${stored} mailboxes`);
    }
    for (const refusal of sink.refused.splice(0)) {
      const message = waiting.get(refusal.split(':')[0])!;
      message.sentAt = null;
    }
    for (const [id, message] of waiting) {
      if (message.sentAt === null && this.#time.random() < 0.05) publisher.send(id, message, now);
      else if (message.sentAt !== null && now - message.sentAt > PATIENCE) {
        this.problems.push(`${id} has no answer`);
        waiting.delete(id);
      }
    }
  }

  #consume(consumer: Consumer): void {
    const { sink, session, group, pattern, shard } = consumer;
    const { now } = this.#time;
    if (!consumer.consumes && now - (consumer.askedAt ?? Number.NEGATIVE_INFINITY) > 500) {
      consumer.askedAt = Number.POSITIVE_INFINITY;
      shard.consuming.consume(session!, spec(session!, group, pattern)).then(
        () => {
          if (consumer.session === session) consumer.consumes = true;
        },
        () => {
          if (consumer.session === session) consumer.askedAt = this.#time.now;
        },
      );
    }
    // Ack late, so that some messages stay in flight and others queue behind them.
    if (sink.got.length === 0 || this.#time.random() < 0.9) return;
    const { text: id, mailbox, offset, repeated } = sink.got.shift()!;
    const got = this.#got.get(`${group} ${id}`) ?? { all: 0, first: 0 };
    this.#got.set(`${group} ${id}`, got);
    got.all++;
    if (!repeated) got.first++;
    // A repeated publish may reach another home, which cannot recognise it as a repeat.
    if (got.first > this.#messages.get(id)!.times)
      this.problems.push(`${id} came to ${group} twice, unflagged`);
    const ack = new Uint8Array(ACK_SIZE);
    writeAck(ack, 0, mailbox, offset, 1);
    shard.delivery.ack(session!, ack, 0, ack.length);
  }
}

function groupsOf(topic: string): string[] {
  return GROUPS.flatMap(([group, pattern]) => (pattern[0] === topic[0] ? [group] : []));
}

describe('a cluster in which anything may fail', () => {
  for (let seed = SEED; seed < SEED + LIVES; seed++)
    for (const replicas of [1, 2])
      it(`loses no assured message and flags every repeat: replicas ${replicas}, seed ${seed}`, async () => {
        const dir = tempDir('life');
        try {
          const life = new Life(seed, replicas, dir);
          await life.run();
          assert.deepEqual(life.problems, []);
        } finally {
          rmSync(dir, { recursive: true });
        }
      });
});
