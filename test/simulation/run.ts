/** Runs a plan in a fresh world, and compares the messages that agents hear with the model. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { makeConfig } from '../../lib/config/index.js';
import { damageArchive } from './archive-damage.js';
import { type Body, ClientError } from './clients.js';
import { damageJournal, Snapshot } from './damage.js';
import type { Finding } from './findings.js';
import { inWorld } from './globals.js';
import { call } from './http.js';
import { SimulatedAgent, type Stage } from './member.js';
import { SimulatedMesh } from './mesh.js';
import { Model } from './model.js';
import { SimulatedNode } from './node.js';
import { closeFiles, DATA_PREFIX } from './open-files.js';
import { Operator } from './operator.js';
import { type Action, hasTasks, type NodeAction, type Plan } from './plan.js';
import { Random } from './random.js';
import { describe } from './report.js';
import { SCENARIOS } from './scenarios.js';
import { Sicknesses } from './sick.js';
import { Network } from './sockets.js';
import { Team } from './team.js';
import { ALL_VALUES, TOPICS, WORK } from './topics.js';
import { World } from './world.js';

/** The port of the first node. The other nodes use the following ports. */
const PORT = 8081;
/** After this long (ms) without an event, all messages have arrived. */
const QUIET = 3000;
/** A call that is still pending after this long (ms) without an event will never settle. */
const PATIENCE = 60_000;
/** When no job gets done for this long (ms), the remaining ones count as lost. */
const LONGEST_WORK = 1_200_000;
/** The most scheduler tasks in one run. This many take a few seconds of real time. */
const MAX_TASKS = 3_000_000;

/** These actions on a node are no faults, so they excuse nothing. */
const ORDERLY: ReadonlySet<NodeAction['do']> = new Set(['set', 'spread', 'retire']);

/** Gauges that must return to their initial value when all agents have left. */
const TRANSIENT_GAUGES = new Set([
  'flowbus_connections',
  'flowbus_agents',
  'flowbus_sessions_held',
  'flowbus_subscriptions',
  'flowbus_holds',
]);

export interface Result {
  readonly findings: readonly Finding[];
  /** Equal for equal runs. */
  readonly fingerprint: string;
  /** The numbers of messages published and heard. */
  readonly sent: number;
  readonly heard: number;
}

/** Slow flushes leave more to lose, and small segments bring new files and compactions. */
function slowDown(node: SimulatedNode): void {
  node.flushTime = [1, 40];
  node.segmentBytes = 16 * 1024;
}

class Run {
  readonly #plan: Plan;
  readonly #stage: Stage;
  readonly #operator: Operator;
  readonly #sicknesses: Sicknesses;
  /** Takes the place of the members in a scenario with tasks. */
  readonly #team: Team | null;
  /** By topic: the last script that sets its value. */
  readonly #setting: Map<string, Promise<void>>;
  /** Names of the calls that have not settled. */
  readonly #calls: Set<string>;
  #damaged: { node: SimulatedNode; random: Random } | null = null;
  readonly #hadFullDisk = new Set<SimulatedNode>();

  constructor(
    plan: Plan,
    world: World,
    network: Network,
    mesh: SimulatedMesh,
    model: Model,
    dataDir: string,
  ) {
    this.#plan = plan;
    const nodes = Array.from({ length: plan.nodes }, (_, i) => {
      const name = `n${i}`;
      // Half of the seeds have two or three zones.
      const zones = plan.seed % 4;
      const zone = zones > 1 ? `z${i % zones}` : undefined;
      // Only a node with a mesh port may keep copies. The simulated mesh does not use it.
      const config = { ...plan.config, dataDir: join(dataDir, name), meshPort: 0, zone };
      const node = new SimulatedNode(world, name, PORT + i, config, plan.links, plan.nodes > 1 ? mesh : null);
      if ('blackout' in SCENARIOS[plan.scenario].weights) slowDown(node);
      if (plan.scenario === 'damage' && plan.seed % 2 === 0) node.segmentBytes = 16 * 1024;
      node.recoveryTime = SCENARIOS[plan.scenario].recoveries;
      node.onTwins = (text) => model.found('on-two-shards', text);
      network.listen(node.port, (end) => node.accept(end));
      return node;
    });
    this.#stage = {
      world,
      network,
      mesh,
      model,
      nodes,
      stallLimit: plan.config.stallLimit!,
      members: [],
      working: 0,
    };
    this.#team = hasTasks(SCENARIOS[plan.scenario]) ? new Team(this.#stage, plan) : null;
    if (this.#team === null)
      for (const agent of plan.agents) this.#stage.members.push(new SimulatedAgent(this.#stage, agent));
    this.#operator = new Operator(world);
    this.#sicknesses = new Sicknesses(this.#stage, () => this.#team?.onArchiveInDoubt());
    this.#setting = new Map();
    this.#calls = new Set();
  }

  main(): Promise<void> {
    return Promise.race([this.#play(), this.#standstill()]);
  }

  async #play(): Promise<void> {
    const { world, model, nodes, members } = this.#stage;
    await Promise.all(nodes.map((node) => node.start()));
    const before = await this.#gauges();
    if (this.#team !== null) await this.#within('the team starts', this.#team.start());
    const began = world.now;
    const doing: Promise<void>[] = [];
    for (const action of this.#plan.actions) {
      if (world.now < began + action.at) await world.sleep(began + action.at - world.now);
      world.trace(describe(this.#plan, action));
      doing.push(this.#within(JSON.stringify(action), this.#begin(action)));
    }
    await Promise.all(doing);
    await this.#team?.finish();
    await this.#quiet();
    // Agents with a mailbox reconnect and read it.
    await Promise.all(
      members.map((member) => this.#within(`${member.name} reconnects`, member.returnToMailbox())),
    );
    await this.#untilDone();
    await this.#welcomeLatecomer();
    model.check(await this.#deadLetters());
    await Promise.all(members.map((member) => this.#within(`${member.name} leaves`, member.leave())));
    await world.sleep(nodes[0].resumeWindow + QUIET);
    for (const [name, value] of await this.#gauges()) {
      const was = before.get(name) ?? 0;
      if (value > was)
        model.found('leftovers', `${name} is ${value}, and was ${was} before any agent connected`);
    }
    // Let the last connections close. An open one would keep this world in memory.
    await world.sleep(QUIET);
  }

  #begin(action: Action): Promise<void> {
    if ('node' in action) return this.#beginOn(this.#nodeOf(action.node), action);
    return this.#team?.act(action.agent, action) ?? this.#stage.members[action.agent].act(action);
  }

  #nodeOf(index: number): SimulatedNode {
    const { nodes } = this.#stage;
    return nodes[index % nodes.length];
  }

  async #beginOn(node: SimulatedNode, action: NodeAction): Promise<void> {
    if (action.do === 'blackout') return this.#blackout(node, action);
    if (action.do === 'damage') return this.#damage(node, action);
    if (!ORDERLY.has(action.do)) {
      this.#stage.model.work.onBreak();
      this.#stage.model.priorities.onFault('time' in action ? action.time : 0);
      if (action.do !== 'sicken') this.#sicknesses.disturb('time' in action ? action.time : 0);
    }
    const shards = this.#plan.config.shards!;
    switch (action.do) {
      case 'set':
        return this.#set(node, action);
      case 'spread':
        return node.spread(action.active, action.sparesFirst);
      case 'retire':
        // A single node is no cluster.
        return this.#plan.nodes > 1 ? this.#operator.retire(node.port, action.patience) : undefined;
      case 'crash':
        this.#endSessions(node);
        this.#stage.model.work.onKill(node.failingSince);
        return node.crash(action.slot % shards);
      case 'pause':
        return node.pause(action.slot % shards, action.time);
      case 'freeze':
        this.#stage.mesh.freeze(node.name, action.time);
        for (let slot = 0; slot < shards; slot++) await node.pause(slot, action.time);
        return this.#stage.world.sleep(action.time);
      case 'isolate':
      case 'deafen':
      case 'mute':
        return this.#isolate(new Set([node, this.#nodeOf(action.other)]), action.do, action.time);
      case 'wipe':
      case 'fall':
        this.#endSessions(node);
        this.#stage.model.work.onKill(node.failingSince);
        this.#stage.model.work.onPowerLost();
        if (action.do === 'wipe' && [...this.#hadFullDisk].some((other) => other !== node))
          this.#team?.onArchiveInDoubt();
        return node.fall(action.time, action === this.#plan.actions.find((one) => one.do === 'wipe'));
      case 'disk':
        if (action.fault === 'full') this.#hadFullDisk.add(node);
        return node.spoilDisk(action.fault, action.time);
      case 'sicken':
        if (action.kind === 'dead-shard') this.#endSessions(node);
        return this.#sicknesses.strike(node, action.kind, action.slot % shards, action.time);
      case 'part': {
        const other = this.#nodeOf(action.other);
        if (other !== node) await this.#stage.mesh.part(node.name, other.name, action.time);
      }
    }
  }

  async #blackout(first: SimulatedNode, action: Extract<NodeAction, { do: 'blackout' }>): Promise<void> {
    const { world, nodes } = this.#stage;
    for (let i = 0; i < action.flushes; i++) await Promise.race([first.nearFlush(), world.sleep(QUIET)]);
    world.trace('the power fails');
    const fall = (node: SimulatedNode): Promise<void> =>
      this.#beginOn(node, { do: 'fall', time: action.time });
    await Promise.all((action.isTotal ? nodes : [first]).map(fall));
  }

  async #damage(
    named: SimulatedNode,
    { kind, age, time }: Extract<NodeAction, { do: 'damage' }>,
  ): Promise<void> {
    const { world, model, nodes } = this.#stage;
    this.#damaged ??= { node: named, random: new Random(world.seed, 'damage') };
    const { node, random } = this.#damaged;
    node.isDamaged = true;
    const others = nodes.filter((other) => other !== node).map(({ dataDir }) => dataDir);
    const snapshot =
      kind === 'snapshot' ? new Snapshot(node.dataDir, `snapshot-${random.below(2 ** 30)}`) : null;
    if (snapshot !== null) await world.sleep(age);
    model.work.onBreak();
    model.priorities.onFault(time);
    model.work.onKill(node.failingSince);
    this.#endSessions(node);
    await node.restartAfter(time, () => {
      if (kind === 'archive') damageArchive(node.dataDir, random);
      else if (kind !== 'snapshot') damageJournal(node.dataDir, kind, random);
      else if (snapshot!.isOlderFor(others)) snapshot!.restore();
      else return;
      world.trace(`${node.name} has the damage "${kind}"`);
    });
  }

  async #isolate(
    side: ReadonlySet<SimulatedNode>,
    how: 'isolate' | 'deafen' | 'mute',
    time: number,
  ): Promise<void> {
    const { mesh, nodes } = this.#stage;
    const cuts: Promise<void>[] = [];
    for (const { name } of side)
      for (const other of nodes) {
        const heard = { isolate: undefined, deafen: name, mute: other.name }[how];
        if (!side.has(other)) cuts.push(mesh.part(name, other.name, time, heard));
      }
    await Promise.all(cuts);
  }

  #endSessions({ name }: SimulatedNode): void {
    for (const presence of this.#stage.model.presences)
      if (presence.node === name) presence.mayLoseSession = true;
  }

  /** Tracks `call` under the name `what` until it settles. A rejection is a finding. */
  async #within(what: string, call: Promise<void>): Promise<void> {
    this.#calls.add(what);
    try {
      await call;
    } catch (error) {
      const { code, message } = error as ClientError;
      this.#stage.model.found('unexpected-error', `${what} failed: ${code} ${message}`);
    }
    this.#calls.delete(what);
  }

  /** Resolves when the run is idle although some calls are still pending. */
  async #standstill(): Promise<void> {
    const { world, model } = this.#stage;
    for (let before = -1; before !== model.activity || this.#calls.size === 0; await world.sleep(PATIENCE))
      before = model.activity;
    for (const what of this.#calls) model.found('never-settles', `${what} is still pending`);
  }

  async #quiet(): Promise<void> {
    const stage = this.#stage;
    const { world, model } = stage;
    // An agent may wait 10 s before it reconnects, and its messages wait with it.
    const isAway = (): boolean =>
      model.presences.some(({ hasLeft, cutAt, backAt }) => !hasLeft && cutAt > backAt);
    for (
      let before = -1;
      before !== model.activity || stage.working > 0 || isAway();
      await world.sleep(QUIET)
    )
      before = model.activity;
  }

  /** Waits for jobs that a dead worker still holds, or that are waiting for a retry. */
  async #untilDone(): Promise<void> {
    const { world, model } = this.#stage;
    for (let before = -1; model.work.undone > 0 && model.work.undone !== before;) {
      before = model.work.undone;
      const end = world.now + LONGEST_WORK;
      while (model.work.undone === before && world.now < end) await world.sleep(QUIET);
    }
  }

  /** Returns the kind of each dead letter, by order number. */
  async #deadLetters(): Promise<Map<number, string>> {
    const { world, nodes } = this.#stage;
    const dead = new Map<number, string>();
    const get = async (path: string): Promise<string> => {
      const { status, text } = await call(world, nodes[0].port, 'GET', `/v1/dead-letters${path}`);
      if (status !== 200) throw new ClientError(String(status), text);
      return text;
    };
    const { letters } = JSON.parse(await get('?limit=500')) as { letters: { id: string; kind: string }[] };
    for (const { id, kind } of letters)
      dead.set((JSON.parse(await get(`/${id}`)) as { data: Body }).data.id, kind);
    return dead;
  }

  /** Sets a retained value over HTTP. Scripts for the same topic run one after another. */
  #set(first: SimulatedNode, { topic, priority, count }: Extract<NodeAction, { do: 'set' }>): Promise<void> {
    const { world, model, nodes } = this.#stage;
    const set = async (): Promise<void> => {
      for (let i = 0; i < count; i++) {
        const { name, port } = this.#nodeOf(nodes.indexOf(first) + i);
        const id = model.onSet('http', name, topic, priority);
        const path = `/v1/publish/${topic}?retain=true&priority=${priority}`;
        const { status, text } = await call(world, port, 'POST', path, { id });
        if (status !== 202) throw new ClientError(String(status), text);
      }
    };
    const done = (this.#setting.get(topic) ?? Promise.resolve()).then(set);
    this.#setting.set(topic, done);
    return done;
  }

  /** Connects a new agent that reads all retained values and does the remaining jobs. */
  async #welcomeLatecomer(): Promise<void> {
    const plan = {
      name: 'latecomer',
      node: 0,
      speaks: 'frames',
      work: 0,
      maxInFlight: 1024,
      hasMailbox: false,
    } as const;
    const latecomer = new SimulatedAgent(this.#stage, plan);
    await this.#within(
      'the latecomer subscribes',
      latecomer.act({ do: 'subscribe', pattern: ALL_VALUES, whenSlow: 'hold' }),
    );
    for (const pattern of WORK)
      await this.#within('the latecomer works', latecomer.act({ do: 'work', pattern }));
    await this.#quiet();
    this.#stage.members.push(latecomer);
  }

  async #gauges(): Promise<Map<string, number>> {
    const gauges = new Map<string, number>();
    const add = (name: string, value: number): void => {
      gauges.set(name, (gauges.get(name) ?? 0) + value);
    };
    for (const node of this.#stage.nodes) {
      const { text } = await call(this.#stage.world, node.port, 'GET', '/metrics');
      for (const [, name, value] of text.matchAll(/^(\w+)(?:\{.*?\})? (\S+)$/gm))
        if (TRANSIENT_GAUGES.has(name)) add(name, Number(value));
      for (const [name, value] of node.inMemory(TOPICS)) add(name, value);
    }
    return gauges;
  }
}

export async function simulate(plan: Plan, isTraced = false): Promise<Result> {
  const world = new World(plan.seed, isTraced);
  const network = new Network(world);
  const mesh = new SimulatedMesh(world, plan.config.replicas);
  const model = new Model(world, mesh, makeConfig({ ...plan.config, replicas: 1 }));
  const dataDir = mkdtempSync(join(tmpdir(), DATA_PREFIX));
  world.onCrash = (process, error) =>
    model.found('crash', `${process.name}: ${error instanceof Error ? error.stack : error}`);
  try {
    await inWorld(
      world,
      (port) => network.connect(port),
      () => {
        const run = new Run(plan, world, network, mesh, model, dataDir);
        if (!world.run(() => run.main(), MAX_TASKS))
          model.found('never-settles', `The run has not ended after ${world.steps} steps.`);
      },
    );
  } finally {
    if (runBefore !== '') closeFiles(runBefore);
    runBefore = dataDir;
    rmSync(dataDir, { recursive: true, force: true });
  }
  const { findings, sent, heard } = model;
  return { findings, fingerprint: world.fingerprint, sent, heard };
}

/** The previous run's data folder. Its disk operations have finished, so its files are safe to close. */
let runBefore = '';
