/**
 * The activity of all agents. An agent's session and its mailboxes may live on different shards and nodes, so the answer
 * takes up to three queries to the cluster.
 */
import type { ActivityPage } from '../../../lib/telemetry/activity.js';
import type { AgentChoice } from '../../live/control/queries/agents.js';
import { expectAnswer } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';

/** The most mailboxes that are named for one agent. */
const MAX_MAILBOXES = 8;

export async function activityPage(queries: ClusterQuery, choice: AgentChoice): Promise<ActivityPage> {
  const jobsOf = async (agents: string[] | null) =>
    expectAnswer(await queries.all({ op: 'tasks', agents, withBreakers: agents === null }), 'tasks').page;

  // Only a mailbox knows who sits on its jobs, and the shards need that to rank their agents.
  const late = await jobsOf(null);
  const overdue = [...new Set(late.tasks.flatMap(({ agentId, breaker }) => (breaker ? [] : agentId)))];
  const { page } = expectAnswer(await queries.all({ op: 'activity', ...choice, overdue }), 'activity');
  const troubled = page.agents.flatMap(({ agentId, trouble }) => (trouble === null ? [] : agentId));
  const held = troubled.length === 0 ? { tasks: [], missing: [] } : await jobsOf(troubled);

  const agents = page.agents.map((row) => {
    const open = late.tasks.filter(({ agentId, breaker }) => breaker && agentId === row.agentId);
    const agent = open.length === 0 ? row : { ...row, openBreakers: open.map(({ mailbox }) => mailbox) };
    if (agent.trouble === null) return agent;
    const tasks = held.tasks.filter(({ agentId }) => agentId === agent.agentId);
    return { ...agent, tasks: tasks.slice(0, MAX_MAILBOXES) };
  });
  return { ...page, agents, missing: [...new Set([...late.missing, ...page.missing, ...held.missing])] };
}
