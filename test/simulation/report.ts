/** Formats plans and findings for people to read. */
import type { JobKind, Terms } from './clients.js';
import { type Finding, RIGHT } from './findings.js';
import type { Action, Plan } from './plan.js';
import { describeWish } from './scripts.js';

export function describe(plan: Plan, action: Action): string {
  if ('node' in action) return describeNode(plan, action);
  const { name } = plan.agents[action.agent];
  switch (action.do) {
    case 'subscribe':
      return `${name} subscribes to ${action.pattern}, when slow: ${action.whenSlow}`;
    case 'unsubscribe':
      return `${name} ends its oldest subscription`;
    case 'publish': {
      const { topic, priority, count, pause, size } = action;
      return `${name} publishes ${count} messages on ${topic}, ${priority}, ${size} bytes each, one every ${pause.toFixed(1)} ms`;
    }
    case 'alarm':
      return `${name} publishes a critical message on ${action.topic}`;
    case 'ask': {
      const { target, delay, timeout } = action;
      return `${name} asks ${plan.agents[target].name}, which answers after ${delay.toFixed(0)} ms; its timeout is ${timeout} ms`;
    }
    case 'hang':
      return `the next handler of ${name} hangs for ${action.time.toFixed(0)} ms`;
    case 'order':
      return `${name} publishes ${action.count} assured messages on ${action.topic}, ${describeTerms(action.terms)}${describeJob(action.time, action.job)}`;
    case 'letter':
      return `${name} sends ${action.count} assured messages to ${plan.agents[action.target].name}, ${describeTerms(action.terms)}`;
    case 'work':
      return `${name} joins the group on ${action.pattern}`;
    case 'task':
      return `${name} asks for a task ${describeWish(action.wish)}`;
    case 'die':
      return action.isUnplugged ? `the machine of ${name} disappears` : `the process of ${name} is killed`;
    case 'drain':
      return `${name} drains and starts again`;
    case 'cut':
      return `the connection of ${name} breaks`;
    case 'leave':
      return `${name} leaves`;
  }
}

function describeTerms({ priority, key, delay }: Terms): string {
  return [priority, key && `key ${key}`, delay && `delayed by ${delay} ms`].filter(Boolean).join(', ');
}

function describeJob(time: number, job: JobKind): string {
  return time === 0 ? '' : `; each takes ${(time / 1000).toFixed(2)} s, and ${job}`;
}

function describeNode(plan: Plan, action: Extract<Action, { node: number }>): string {
  const { nodes, config } = plan;
  const node = `n${action.node % nodes}`;
  const processOf = (slot: number): string => `shard ${slot % config.shards!} of ${node}`;
  switch (action.do) {
    case 'set':
      return `scripts set ${action.topic} ${action.count} times from ${node} on, ${action.priority}, one after the other`;
    case 'spread':
      return `${node} hands its agents over to ${1 + (action.active % config.shards!)} shards${action.sparesFirst && nodes > 1 ? ', and spares shard 0' : ''}`;
    case 'retire':
      return `${node} retires${action.patience === undefined ? '' : `, for at most ${action.patience.toFixed(0)} ms`}`;
    case 'crash':
      return `${processOf(action.slot)} is killed and restarts`;
    case 'pause':
      return `${processOf(action.slot)} is paused for ${action.time.toFixed(0)} ms`;
    case 'blackout':
      return `${action.isTotal ? 'all nodes lose' : `${node} loses`} power for ${action.time.toFixed(0)} ms, near flush ${action.flushes} of ${node}`;
    case 'fall':
      return `${node} loses power, and restarts after ${action.time.toFixed(0)} ms`;
    case 'disk':
      return `the disk of ${node} is ${action.fault} for ${action.time.toFixed(0)} ms`;
    case 'sicken':
      return `${node} is sick (${action.kind}) for ${action.time.toFixed(0)} ms`;
    case 'freeze':
      return `${node} is paused for ${action.time.toFixed(0)} ms`;
    case 'wipe':
      return `${node} loses power, and its disk if no node has before, and restarts after ${action.time.toFixed(0)} ms`;
    case 'damage':
      return `the first damaged node, such as ${node}, gets the damage "${action.kind}", and restarts after ${action.time.toFixed(0)} ms`;
    case 'isolate':
    case 'deafen':
    case 'mute': {
      const how = { isolate: 'are cut off', deafen: 'hear no others', mute: 'are not heard' }[action.do];
      return `${node} and n${action.other % nodes} ${how} for ${action.time.toFixed(0)} ms`;
    }
    case 'part':
      return `${node} and n${action.other % nodes} are partitioned for ${action.time.toFixed(0)} ms`;
  }
}

/** Lists the settings, the agents that take part, and each action. */
export function formatPlan(plan: Plan): string {
  const busy = new Set(plan.actions.flatMap((action) => ('agent' in action ? [action.agent] : [])));
  const agents = plan.agents.filter((_, agent) => busy.has(agent));
  const lines = [`  ${plan.nodes} nodes, settings: ${JSON.stringify({ ...plan.config, ...plan.links })}`];
  for (const { name, node, speaks, work, maxInFlight } of agents)
    lines.push(
      `  ${name} on n${node % plan.nodes} speaks ${speaks}${work > 0 ? `, needs ${work.toFixed(1)} ms per message, ${maxInFlight} at a time` : ''}`,
    );
  for (const action of plan.actions)
    lines.push(`  ${action.at.toFixed(1).padStart(9)} ms  ${describe(plan, action)}`);
  return lines.join('\n');
}

export function formatFindings(findings: readonly Finding[]): string {
  return findings
    .map(({ kind, text }) => `  ${kind}\n    wrong: ${text}\n    right: ${RIGHT[kind]}`)
    .join('\n');
}
