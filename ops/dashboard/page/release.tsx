import { useId } from 'preact/hooks';
import type { AgentActivity, HeldJobs, Release } from '../../../lib/telemetry/activity.js';
import { counted, exactly } from '../../../lib/telemetry/format.js';
import { ask } from './api.js';
import { usePageState } from './page-state.js';
import { ChangeButton } from './parts.js';

export const heldByStuck = (agents: readonly AgentActivity[]): HeldJobs[] =>
  agents.flatMap(({ state, tasks }) => (state === 'stuck' ? tasks : []));

/** The mailbox counts its other consumers, but does not know that `stuck` of them are stuck. */
async function release({ mailbox, agentId }: HeldJobs, stuck: number): Promise<string> {
  const path = `mailboxes/${encodeURIComponent(mailbox)}/release`;
  const { released, others } = await ask<Release>(path, { agent: agentId }, { method: 'POST' });
  if (released === 0) return `${agentId} no longer holds a job of ${mailbox}.`;
  const next =
    others <= stuck
      ? 'No other consumer can take over yet'
      : `${counted(others - stuck, 'other consumer')} can take over`;
  return `Took ${counted(released, 'job')} from ${agentId}. ${next}.`;
}

/** The jobs that an agent holds from one mailbox, with the button that takes them away. */
export function HeldWork({ jobs, allStuck }: { jobs: HeldJobs; allStuck: readonly HeldJobs[] }) {
  const stuck = allStuck.filter(
    ({ mailbox, agentId }) => mailbox === jobs.mailbox && agentId !== jobs.agentId,
  ).length;
  const { change } = usePageState();
  const description = useId();
  return (
    <div class="held">
      <p id={description}>
        <bdi>{jobs.agentId}</bdi> holds <strong>{counted(jobs.held, 'job')}</strong> of{' '}
        <code>{jobs.mailbox}</code>
        <span class="dim">
          {counted(jobs.others, 'other consumer')}
          {stuck > 0 && ` (${exactly(stuck)} stuck)`} · {exactly(jobs.waiting)} more in the mailbox
        </span>
      </p>
      <ChangeButton mayReplace describedBy={description} onClick={() => change(() => release(jobs, stuck))}>
        Give its work to others
      </ChangeButton>
    </div>
  );
}
