/** The broker's verdict on the health of the bus. The page judges nothing itself. */
import type { Finding, FindingsPage } from '../../../lib/telemetry/finding.js';
import { ask } from './api.js';
import { linkTo, usePoll } from './hooks.js';
import { usePageState } from './page-state.js';
import { Panel } from './parts.js';

const INTERVAL = 2000;

function Line({ event, mailboxes = [], refuses, message }: Finding) {
  const isAboutLetters = event === 'letters-fill-mailbox';
  return (
    <p class={refuses ? 'problem' : 'problem mild'} data-code={event}>
      {message}
      {mailboxes.map((name) => (
        <span key={name}>
          {' '}
          <a
            href={isAboutLetters ? linkTo('dead-letters', { mailbox: name }) : linkTo('mailboxes', { name })}
          >
            See {isAboutLetters && 'the dead letters of '}
            {name}
          </a>
          .
        </span>
      ))}
    </p>
  );
}

export function Findings() {
  const { changes } = usePageState();
  const { data } = usePoll((signal) => ask<FindingsPage>('findings', {}, { signal }), INTERVAL, [changes]);
  if (!data?.findings.length) return null;
  const { findings } = data;
  return (
    <Panel title={findings[0].refuses ? 'The bus refuses work' : 'The bus takes work, but needs attention'}>
      <div aria-live="polite">
        {findings.map((finding) => (
          <Line key={finding.message} {...finding} />
        ))}
      </div>
    </Panel>
  );
}
