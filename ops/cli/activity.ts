/** `flowbus agents --slow` lists the activity of agents, the worst first. */
import {
  type ActivityPage,
  type AgentActivity,
  describeTrouble,
  describeWaiting,
  showState,
} from '../../lib/telemetry/activity.js';
import { showCount, showDuration } from '../../lib/telemetry/format.js';
import { DEFAULT_LIMIT, type ListOptions, noteMissing } from './cluster-query.js';
import { Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { Output } from './output.js';
import { escapeControl, shellWord } from './text.js';

/** The route lists no more agents than this. */
const MAX_LIMIT = 500;

const HEAD = [
  'AGENT',
  'STATE',
  'RECEIVED',
  'SENT',
  'WAITING',
  'SHED',
  'HANDLERS',
  'LONGEST',
  'UNANSWERED',
  'RTT',
];

function row(agent: AgentActivity): string[] {
  const { handlers } = agent;
  return [
    agent.agentId,
    showState(agent),
    showCount(agent.received),
    showCount(agent.sent),
    describeWaiting(agent) || '-',
    showCount(agent.shed),
    showCount(handlers?.running),
    // The SDK times a handler only from the first time that it looks.
    showDuration(handlers?.longest || null),
    showCount(agent.unanswered),
    showDuration(agent.roundTrip),
  ];
}

function notesOn(agent: AgentActivity): string[] {
  const { agentId, state, trouble, tasks } = agent;
  if (trouble === null) return [];
  // A slow agent will finish its jobs, and a release would only repeat them.
  const commands = (state === 'stuck' ? tasks : []).map(
    ({ mailbox }) =>
      `to give its jobs to others: flowbus mailbox release ${shellWord(mailbox)} --agent ${shellWord(agentId)}`,
  );
  return [`${agentId} ${describeTrouble(agent)}`, ...commands];
}

export async function listActivity(options: ListOptions, output: Output): Promise<Exit> {
  const { limit = DEFAULT_LIMIT, json = false } = options;
  const query = new URLSearchParams({ limit: String(Math.min(limit, MAX_LIMIT)) });
  const { agents, matched, totals, missing } = await new HttpClient(options).ask<ActivityPage>(
    'GET',
    '/v1/activity',
    query,
  );
  if (json) for (const agent of agents) output.line(JSON.stringify(agent));
  else if (agents.length === 0) output.notice('flowbus: no such agents');
  else {
    output.table(HEAD, agents.map(row));
    for (const note of agents.flatMap(notesOn)) output.notice(`flowbus: ${escapeControl(note)}`);
    if (matched > agents.length)
      output.notice(
        `flowbus: the list shows ${agents.length} of ${matched} agents; in all ${totals.stuck} stuck, ${totals.slow} slow`,
      );
  }
  noteMissing('agents', new Set(missing), json, output);
  return Exit.ok;
}
