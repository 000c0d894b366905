/** The frame of the page: the token, the navigation, and the results of changes. */

import { type FunctionComponent, render } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Whoami } from '../../../shards/serving/connections/http/whoami.js';
import { isUnauthorized, token, whoami } from './api.js';
import { dropStrayClicks } from './clicks.js';
import { linkTo, type Polled, useNavigation, usePoll } from './hooks.js';
import { type Lapse, NO_ANSWER, OldDataNotice, Page, useLapse } from './old-data.js';
import { PageStateContext } from './page-state.js';
import { Badge, ChangeButton, Problem } from './parts.js';
import { SendDialog } from './send.js';
import { SignIn } from './sign-in.js';
import { MAKE_TOKEN } from './tokens.js';
import { Agents } from './views/agents.js';
import { Charts } from './views/charts.js';
import { DeadLetters } from './views/dead-letters.js';
import { Mailboxes } from './views/mailboxes.js';
import { Messages } from './views/messages.js';
import { Nodes } from './views/nodes.js';
import { Quotas } from './views/quotas.js';
import { Recovery } from './views/recovery.js';
import { Schedules } from './views/schedules.js';
import { Tasks } from './views/tasks.js';
import { Usage } from './views/usage.js';
import { Work } from './views/work.js';

interface View {
  readonly name: string;
  readonly title: string;
  readonly needs: keyof Whoami['may'];
  readonly Content: FunctionComponent<{ query: URLSearchParams }>;
}

const GROUPS: Readonly<Record<string, readonly View[]>> = {
  Work: [
    { name: 'work', title: 'Work', needs: 'readTopics', Content: Work },
    { name: 'tasks', title: 'Tasks', needs: 'readTopics', Content: Tasks },
    { name: 'schedules', title: 'Schedules', needs: 'readTopics', Content: Schedules },
    { name: 'usage', title: 'Usage', needs: 'readTopics', Content: Usage },
    { name: 'quotas', title: 'Quotas', needs: 'readBus', Content: Quotas },
  ],
  Messaging: [
    { name: 'agents', title: 'Agents', needs: 'readBus', Content: Agents },
    { name: 'messages', title: 'Messages', needs: 'readTopics', Content: Messages },
    { name: 'mailboxes', title: 'Mailboxes', needs: 'readTopics', Content: Mailboxes },
    { name: 'dead-letters', title: 'Dead letters', needs: 'readTopics', Content: DeadLetters },
  ],
  Operations: [
    { name: 'recovery', title: 'Recovery', needs: 'readBus', Content: Recovery },
    { name: 'nodes', title: 'Nodes', needs: 'readBus', Content: Nodes },
    { name: 'charts', title: 'Charts', needs: 'readBus', Content: Charts },
  ],
};
const VIEWS = Object.values(GROUPS).flat();

/** Milliseconds. Rights change, tokens end, and the broker may fall silent. */
const WHOAMI_INTERVAL = 2000;
const WHOAMI_PATIENCE = 4000;
const OUTCOME_TIME = 10_000;

interface Outcome {
  readonly text: string;
  readonly failed: boolean;
}

function Navigation({ view }: { view: View }) {
  // On a phone, the links scroll sideways.
  useEffect(() => {
    const link = document.querySelector<HTMLElement>('nav [aria-current]')!;
    const nav = link.closest('nav')!;
    nav.scrollLeft = link.offsetLeft + (link.offsetWidth - nav.clientWidth) / 2;
  }, [view]);
  return (
    <nav aria-label="Views">
      {Object.entries(GROUPS).map(([group, views]) => (
        <ul key={group} aria-label={group}>
          {views.map((one) => (
            <li key={one.name}>
              <a href={linkTo(one.name)} aria-current={one === view ? 'page' : undefined}>
                {one.title}
              </a>
            </li>
          ))}
        </ul>
      ))}
    </nav>
  );
}

function Dashboard({ me, onSignOut }: { me: Whoami; onSignOut: () => void }) {
  const { may } = me;
  const navigation = useNavigation();
  const { name, query } = navigation;
  const view = VIEWS.find((one) => one.name === name) ?? VIEWS.find((one) => may[one.needs]) ?? VIEWS[0];
  const [changes, setChanges] = useState(0);
  const [outcome, setOutcome] = useState<Outcome | null>(null);
  const [isSending, setSending] = useState(false);
  const [subject, setSubject] = useState<string | null>(null);

  useEffect(() => {
    document.title = `${subject ?? view.title} · ${me.node} · flowbus`;
  }, [subject, view, me.node]);
  useEffect(() => {
    const timer = outcome?.failed === false ? setTimeout(() => setOutcome(null), OUTCOME_TIME) : undefined;
    return () => clearTimeout(timer);
  }, [view, outcome]);

  const change = async (action: () => Promise<string>): Promise<void> => {
    setOutcome(
      await action().then(
        (text) => ({ text, failed: false }),
        (error: Error) => ({ text: error.message, failed: true }),
      ),
    );
    setChanges((count) => count + 1);
  };

  const status = (
    <div class="status" role="status">
      {outcome && (
        <p class={outcome.failed ? 'outcome failed' : 'outcome'}>
          <span>{outcome.text}</span>
          <button type="button" onClick={() => setOutcome(null)}>
            Hide
          </button>
        </p>
      )}
    </div>
  );
  return (
    <PageStateContext.Provider
      value={{ may, clustered: me.clustered, changes, change, outcome: status, setSubject }}
    >
      <header class="top">
        <h1>flowbus</h1>
        <Navigation view={view} />
        <div class="tools">
          <span class="dim minor">{me.needsToken ? `${me.name} on ${me.node}` : me.node}</span>
          {!may.changeTopics && <Badge tone="plain">read only</Badge>}
          <ChangeButton onClick={() => setSending(true)}>Send a message</ChangeButton>
          {me.needsToken && (
            <button type="button" onClick={onSignOut}>
              Sign out
            </button>
          )}
        </div>
      </header>
      <main tabIndex={-1}>
        {may[view.needs] ? (
          <view.Content key={navigation} query={query} />
        ) : (
          <p class="panel empty">
            The token of {me.name} may not see this. Make one with <code>{MAKE_TOKEN} --admin read</code>.
          </p>
        )}
      </main>
      {isSending && <SendDialog onClose={() => setSending(false)} />}
      {status}
    </PageStateContext.Provider>
  );
}

/** This request waits for no disk and no other node. So if it is late, the broker is paused or cut off. */
function useWhoami(): Polled<Whoami> {
  const [silence, setSilence] = useState<Lapse>();
  const since = useRef<number>(undefined);
  useLapse(silence);
  const load = async (signal: AbortSignal): Promise<Whoami> => {
    const timer = setTimeout(
      () => setSilence({ reason: NO_ANSWER, since: since.current, isTotal: true }),
      WHOAMI_PATIENCE,
    );
    const me = await whoami(signal).finally(() => clearTimeout(timer));
    since.current = Date.now();
    setSilence(undefined);
    return me;
  };
  return usePoll(load, WHOAMI_INTERVAL);
}

/** Lives as long as one token, so that nothing loaded with it outlasts it. */
function Visit({ onToken }: { onToken: (value: string | null, refusal?: Error) => void }) {
  const { last: me, error, lapse } = useWhoami();
  useEffect(() => {
    if (isUnauthorized(error)) onToken(null, token.get() === null ? undefined : error);
  }, [error]);
  if (me !== undefined) return <Dashboard me={me} onSignOut={() => onToken(null)} />;
  return <main>{!isUnauthorized(error) && !lapse && <Problem error={error} />}</main>;
}

function App() {
  const [signIn, setSignIn] = useState<{ refusal?: Error } | null>(null);
  const onToken = (value: string | null, refusal?: Error): void => {
    if (value === null) token.forget();
    else token.set(value);
    setSignIn(value === null ? { refusal } : null);
  };
  if (signIn) return <SignIn refusal={signIn.refusal} onToken={onToken} />;
  return (
    <Page>
      <OldDataNotice />
      <Visit onToken={onToken} />
    </Page>
  );
}

dropStrayClicks();
render(<App />, document.body.appendChild(document.createElement('div')));
