/** The figures on top of the view Agents. They say at one glance whether the cluster is well. */
import type { ActivityPage } from '../../../lib/telemetry/activity.js';
import type { Stats } from '../../../lib/telemetry/figures.js';
import {
  showAnswering,
  showDuration,
  showMissing,
  showPercent,
  showRate,
  showTotal,
} from '../../../lib/telemetry/format.js';
import type { WorkPage } from '../../../lib/telemetry/work.js';
import { ask } from './api.js';
import { Findings } from './findings.js';
import { linkTo, usePoll } from './hooks.js';
import { Facts, type Tone } from './parts.js';

const INTERVAL = 2000;

/** Whether all mailboxes are on nodes that answer. The summary of work misses a node only while it has mailboxes. */
function useAllMailboxesServed(isNodeDown: boolean): boolean {
  const { data, error } = usePoll(
    async (signal) => isNodeDown && (await ask<WorkPage>('work', {}, { signal })).missing.length === 0,
    INTERVAL,
    [isNodeDown],
  );
  return data === true && error === undefined;
}

export function Overview({ activity }: { activity?: ActivityPage }) {
  const { data: stats } = usePoll((signal) => ask<Stats>('stats', { window: '10s' }, { signal }), INTERVAL);
  const missing = stats?.missing ?? [];
  const isServed = useAllMailboxesServed(missing.length > 0);
  const { throughput, liveLatency, reliability, stored } = stats?.cluster ?? {};
  const agents = (count: number | undefined, tone?: Tone) => (
    <span class={count ? tone : undefined}>{showTotal(count, activity?.missing ?? [])}</span>
  );
  const link = (view: string, text: string, isBad = false) => (
    <a href={linkTo(view)} class={isBad ? 'bad' : undefined}>
      {text}
    </a>
  );
  const facts = {
    Nodes: link('nodes', stats ? showAnswering(stats) : '-', missing.length > 0),
    Agents: agents(activity && Object.values(activity.totals).reduce((sum, count) => sum + count)),
    Stuck: agents(activity?.totals.stuck, 'bad'),
    Slow: agents(activity?.totals.slow, 'warn'),
    Backlog: link('mailboxes', showTotal(stored?.backlog, isServed ? [] : missing)),
    'Dead letters': link(
      'dead-letters',
      showTotal(stored?.deadLetters, isServed ? [] : missing),
      Boolean(stored?.deadLetters),
    ),
    Messages: showRate(throughput?.messagesPerSecond),
    'Live P99': showDuration(liveLatency?.p99),
    Errors: showPercent(reliability?.errorRate),
  };
  return (
    <>
      <Findings />
      {missing.length > 0 && (
        <p class="problem" role="alert">
          No answer from {showMissing(missing)}. The agents{!isServed && ', mailboxes and dead letters'} there
          are missing on this page.
        </p>
      )}
      <Facts class="figures" facts={facts} />
    </>
  );
}
