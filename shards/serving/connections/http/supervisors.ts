/** `POST /v1/supervisors` takes the report of a supervisor, looks at its workers, and asks the acting node. */
import { FlowbusError } from '../../../../lib/errors.js';
import { mailboxName } from '../../../../lib/mailbox.js';
import { suffixOf } from '../../../../lib/security/names.js';
import type { AgentActivity } from '../../../../lib/telemetry/activity.js';
import {
  MAX_WORKERS,
  type SupervisorAnswer,
  type SupervisorReport,
  supervisorId,
  type WorkerState,
  workerName,
} from '../../../../lib/telemetry/supervision.js';
import { hungFor, SLOW_ANSWER } from '../../../live/agents/session-activity.js';
import { REPORT_FIELDS } from '../../../live/control/queries/supervisors.js';
import { expectAnswer } from '../../admin/answers.js';
import type { ConnectionContext } from '../context.js';
import { createMailbox } from '../empty-mailboxes.js';
import type { AuthorisedCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames } from './query.js';
import { askActingNode } from './recovery.js';

/** No report is large enough to need room in the pool. */
const BODY_ROOM = { small: 64 * 1024, limit: 64 * 1024, reserve: () => () => {} };

export async function takeReport(
  call: AuthorisedCall,
  { context, bodies }: HttpApi,
): Promise<SupervisorAnswer> {
  checkNames(call.query, []);
  const report = readReport(await bodies.read(call, BODY_ROOM));
  const { host, capability, min, max, slots, leaving, isFailing, crashes } = report;
  const refusal = call.rights.capabilityRefusal(capability);
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);

  const id = supervisorId(report);
  const mailbox = mailboxName('capability', capability, '');
  await createMailbox(context, mailbox, call.rights);
  const rows = slots.length === 0 ? [] : await activityOf(context, id);
  const { load, holders, stranger } = await context.mailboxAdmin.workers({
    op: 'workers',
    mailbox,
    supervisor: id,
    leaving,
  });
  const { directory } = context.sessions;
  const { subject } = call.rights.identity;
  const suffix = subject === undefined ? '' : suffixOf(subject);
  const nameOf = (slot: number): string => {
    const name = workerName(id, slot);
    return directory.get(name + suffix) === null ? name : name + suffix;
  };
  const workers = slots.map((slot) => {
    const name = nameOf(slot);
    const row = rows.find(({ agentId }) => agentId === name);
    const presence = row?.state === 'away' ? 'offline' : (directory.get(name)?.state ?? 'offline');
    const isSilent = presence === 'suspect' || (row?.silentFor ?? 0) >= SLOW_ANSWER;
    const hung = hungFor(row?.handlers ?? null);
    const mayBeStopped = isSilent || hung > 0 || leaving.includes(slot);
    return { name, row, presence, isSilent, hung, mayBeStopped };
  });
  // A worker may serve other mailboxes too. Asking all of them is worth it only before a stop.
  const inDoubt = workers.flatMap(({ name, mayBeStopped }) => (mayBeStopped ? name : []));
  const allHolders = [...holders, ...(await holdersAmong(context, inDoubt))];
  const holdsJobs = workers.map(({ name }) => allHolders.includes(name));
  const silences = workers.map(({ row, hung }) => (row === undefined ? null : Math.max(row.silentFor, hung)));
  const states = workers.map(({ row, presence, isSilent, hung }, i): WorkerState => {
    if (presence === 'offline') return 'offline';
    if (isSilent || (hung > 0 && !holdsJobs[i])) return 'stuck';
    return holdsJobs[i] || row?.handlers?.running || row?.unanswered ? 'working' : 'idle';
  });
  const seen = { id, suffix, host, capability, min, max, slots, isFailing, crashes, states, load };
  const { assignment } = expectAnswer(
    await askActingNode(context, { call: 'supervise', report: seen }),
    'assignment',
  );
  return { ...assignment, states, silences, holdsJobs, stranger, addresses: context.cluster.addresses };
}

/** The list may be cut short, but the workers that do not answer come first. */
async function activityOf({ queries }: ConnectionContext, id: string): Promise<readonly AgentActivity[]> {
  const query = { op: 'activity', search: id.toLowerCase(), limit: MAX_WORKERS, overdue: [] } as const;
  return expectAnswer(await queries.all(query), 'activity').page.agents;
}

async function holdersAmong({ queries }: ConnectionContext, agents: string[]): Promise<string[]> {
  if (agents.length === 0) return [];
  const { page } = expectAnswer(await queries.all({ op: 'tasks', agents }), 'tasks');
  return page.tasks.map(({ agentId }) => agentId);
}

/** Throws BAD_OPTION. */
function readReport(body: Uint8Array): SupervisorReport {
  let report: Record<string, unknown> | null;
  try {
    report = JSON.parse(Buffer.from(body).toString());
  } catch {
    throw new FlowbusError('BAD_OPTION', 'The report of a supervisor must be JSON.');
  }
  for (const [name, isValid] of Object.entries(REPORT_FIELDS))
    if (!isValid(report?.[name])) throw new FlowbusError('BAD_OPTION', `The report lacks a valid "${name}".`);
  return report as unknown as SupervisorReport;
}
