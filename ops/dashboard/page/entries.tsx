/** Entries of the record of recovery, with the buttons that approve and undo them. */
import { useId } from 'preact/hooks';
import { sleep } from '../../../lib/repeating.js';
import {
  describeSubject,
  type EntryState,
  type RecoveryPage,
  type ShownEntry,
  type Subject,
} from '../../../lib/telemetry/recovery.js';
import { ask, type Parameters } from './api.js';
import { linkTo, usePoll } from './hooks.js';
import { type PageState, usePageState } from './page-state.js';
import { Badge, ChangeButton, Panel, type Tone } from './parts.js';
import { showTime } from './text.js';

/** Milliseconds. */
const INTERVAL = 2000;
const LOOK = 1000;
const MAX_OPEN = 500;
/** More would push the view's own content off the screen. */
const MAX_SHOWN = 4;

const TONES: Readonly<Record<EntryState, Tone>> = {
  proposed: 'busy',
  running: 'busy',
  active: 'warn',
  done: 'good',
  failed: 'bad',
  undone: 'plain',
  dismissed: 'plain',
  lapsed: 'plain',
};

export const post = (path: string, parameters: Parameters = {}): Promise<ShownEntry> =>
  ask(`recovery/${path}`, parameters, { method: 'POST' });

function resultOf({ subject, state, what, outcome }: ShownEntry): string {
  const text = `Recovery of ${describeSubject(subject)}: ${state}. ${outcome || what}`;
  if (state === 'failed') throw new Error(text);
  return text;
}

async function outcomeOf(begun: ShownEntry): Promise<string> {
  let entry = begun;
  // The broker ends each step within its time limit.
  while (entry.state === 'running') {
    await sleep(LOOK);
    entry = await ask(`recovery/${encodeURIComponent(entry.id)}`);
  }
  return resultOf(entry);
}

/** Says that an entry has begun, and later how it has ended. */
export function follow({ change }: PageState, posted: Promise<ShownEntry>): Promise<void> {
  return change(async () => {
    const entry = await posted;
    if (entry.state === 'running') void change(() => outcomeOf(entry));
    return resultOf(entry);
  });
}

const isEmergency = ({ steps }: ShownEntry): boolean => steps.some(({ action }) => action === 'emergency');

/** Emergency mode comes first, and then the proposals. A token that may not see the record gets none. */
export function useOpenEntries(): readonly ShownEntry[] {
  const { may, changes } = usePageState();
  const { data } = usePoll(
    async (signal) =>
      may.readBus ? ask<RecoveryPage>('recovery', { open: 'true', limit: MAX_OPEN }, { signal }) : null,
    INTERVAL,
    [may.readBus, changes],
  );
  const rank = (entry: ShownEntry): number => (isEmergency(entry) ? 0 : entry.state === 'proposed' ? 1 : 2);
  return [...(data?.entries ?? [])].sort((a, b) => rank(a) - rank(b));
}

export const isAbout = ({ subject }: ShownEntry, kind: Subject['kind'], name: string): boolean =>
  subject.kind === kind && subject.name === name;

/** `isBrief` leaves out the subject and the reason, for a card that already has them. */
export function Entry({ entry, isBrief }: { entry: ShownEntry; isBrief?: boolean }) {
  const page = usePageState();
  const description = useId();
  const { id, at, state, kind, subject, times, by, why, what, steps, until, outcome, undo } = entry;
  const details = [
    showTime(at),
    kind,
    times > 1 && `${times} times`,
    by !== null && `by ${by}`,
    state === 'active' && until !== null && `until ${showTime(until)}`,
    ...(steps.length > 1 && state !== 'proposed' ? steps.map((step) => `${step.action} ${step.state}`) : []),
  ];
  const button = (name: string, verb: string, look?: string) => (
    <ChangeButton
      key={name}
      mayReplace
      class={look}
      describedBy={description}
      onClick={() => follow(page, post(`${encodeURIComponent(id)}/${verb}`))}
    >
      {name}
    </ChangeButton>
  );
  return (
    <div class="held entry">
      <div id={description}>
        <p class="tools">
          <Badge tone={TONES[state]}>{state}</Badge>
          {isEmergency(entry) && <Badge tone="bad">emergency mode</Badge>}
          {!isBrief && <bdi class="subject">{describeSubject(subject)}</bdi>}
          <span class="dim">{details.filter(Boolean).join(' · ')}</span>
        </p>
        <p>
          {!isBrief && <bdi>{why}</bdi>} <bdi>{what}</bdi>
        </p>
        {outcome && <p>Outcome: {outcome}</p>}
        {state !== 'proposed' && undo !== null && <p class="dim">Undo: {undo}</p>}
      </div>
      {state === 'proposed'
        ? [button('Approve', 'approve', 'primary'), button('Dismiss', 'undo')]
        : undo !== null && button('Undo', 'undo')}
    </div>
  );
}

export function OpenEntries({ entries }: { entries: readonly ShownEntry[] }) {
  const more = entries.length - MAX_SHOWN;
  const link = (
    <a href={linkTo('recovery')}>{more > 0 ? `${more} more in the record` : 'The whole record'}</a>
  );
  return (
    entries.length > 0 && (
      <Panel title="Recovery" tools={link}>
        {entries.slice(0, MAX_SHOWN).map((entry) => (
          <Entry key={entry.id} entry={entry} />
        ))}
      </Panel>
    )
  );
}
