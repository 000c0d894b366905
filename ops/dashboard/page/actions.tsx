/** The five actions of recovery. Each button opens a form, which says what will happen before it does. */
import { useState } from 'preact/hooks';
import type { ActionName } from '../../../lib/telemetry/recovery.js';
import { LANES } from '../../../lib/wire/frame.js';
import { follow, post } from './entries.js';
import { usePageState } from './page-state.js';
import { ChangeButton, Choice, Dialog, Problem } from './parts.js';

/** The parameters of the routes, except `keep`. */
const LABELS = {
  agent: 'Agent',
  mailbox: 'Mailbox',
  capability: 'Capability',
  workers: 'Workers',
  shards: 'Shards',
  node: 'Node',
  for: 'For',
  why: 'Why',
};
type Field = keyof typeof LABELS;

interface Form {
  readonly effect: string;
  readonly needs: readonly Field[];
  /** The optional fields, each with what holds if it stays empty. */
  readonly defaults?: Partial<Record<Field, string>>;
}

interface ActionForms {
  readonly title: string;
  readonly isDrastic?: boolean;
  /** The user chooses among several by their first field. */
  readonly forms: readonly Form[];
}

const UNTIL_UNDONE = { for: 'until it is undone, or a time such as 1h' };

const ACTIONS: Readonly<Record<ActionName, ActionForms>> = {
  'route-around': {
    title: 'Route around',
    forms: [
      {
        effect: 'The agent gets no new work, and what it holds goes to others.',
        needs: ['agent'],
        defaults: UNTIL_UNDONE,
      },
      {
        effect: 'The mailbox stores messages, and hands none out.',
        needs: ['mailbox'],
        defaults: UNTIL_UNDONE,
      },
    ],
  },
  reset: {
    title: 'Reset connection',
    forms: [
      { effect: "The agent's connection ends, and it comes back with a new session.", needs: ['agent'] },
    ],
  },
  restart: {
    title: 'Restart agent',
    isDrastic: true,
    forms: [
      {
        effect: "Its supervisor ends the agent's process and starts it again. This has no undo.",
        needs: ['agent'],
      },
    ],
  },
  scale: {
    title: 'Scale',
    forms: [
      {
        effect: "The capability's supervisors run at least this many workers, within their --max.",
        needs: ['capability', 'workers'],
        defaults: { for: '1h' },
      },
      {
        effect: 'At least this many shards serve agents.',
        needs: ['shards'],
        defaults: { node: 'the node that serves this page', for: '1h' },
      },
    ],
  },
  emergency: {
    title: 'Emergency mode',
    isDrastic: true,
    forms: [
      {
        effect:
          'Only these priorities pass. Other live messages are dropped for good, and assured ones are refused.',
        needs: [],
        defaults: { node: 'all', for: '5min' },
      },
    ],
  },
};

interface ActionProps {
  readonly action: ActionName;
  /** Replaces the action's own title. */
  readonly title?: string;
  /** The subject, if the place of the button names it. */
  readonly on?: readonly [Field, string];
}

function ActionDialog({ action, title, on, onClose }: ActionProps & { title: string; onClose: () => void }) {
  const page = usePageState();
  const { forms, isDrastic } = ACTIONS[action];
  const [choice, choose] = useState(on ? LABELS[on[0]] : '');
  const [refusal, setRefusal] = useState<Error>();
  const choices = forms.map(({ needs }) => LABELS[needs[0]]);
  const { effect, needs, defaults } = forms[Math.max(0, choices.indexOf(choice))];

  const submit = async (form: HTMLFormElement | null): Promise<void> => {
    setRefusal(undefined);
    const data = new FormData(form!);
    if (on) data.set(...on);
    const posted = post(
      action,
      Object.fromEntries([...data.keys()].map((key) => [key, data.getAll(key).join().trim()])),
    );
    // After a refusal the dialog stays, so that the user can correct a field.
    await posted.then(() => follow(page, posted).then(onClose), setRefusal);
  };
  const field = (name: Field, placeholder?: string) => (
    <label key={name}>
      {LABELS[name]}
      <input
        name={name}
        required={!placeholder}
        placeholder={placeholder}
        spellcheck={false}
        autocapitalize="off"
      />
    </label>
  );

  return (
    <Dialog title={on ? `${title}: ${on[1]}` : title} onClose={onClose}>
      <form>
        {forms.length > 1 && !on && (
          <Choice label="Applies to" value={choice || choices[0]} onChange={choose} options={choices} />
        )}
        <p>{effect}</p>
        {action === 'emergency' && (
          <div class="tools">
            {LANES.map((lane, index) => (
              <label key={lane} class="check">
                <input type="checkbox" name="keep" value={lane} defaultChecked={index < 2} /> {lane}
              </label>
            ))}
          </div>
        )}
        {needs.filter((name) => name !== on?.[0]).map((name) => field(name))}
        {Object.entries({ ...defaults, why: 'optional, for the record' }).map(([name, text]) =>
          field(name as Field, text),
        )}
        <Problem error={refusal} />
        <ChangeButton
          type="submit"
          class={isDrastic ? 'primary danger last' : 'primary last'}
          onClick={submit}
        >
          {title}
        </ChangeButton>
      </form>
    </Dialog>
  );
}

export function ActionButton({ action, on, title = ACTIONS[action].title }: ActionProps) {
  const { may } = usePageState();
  const [isOpen, setOpen] = useState(false);
  // An admin of some topics may change those, but not the bus.
  if (!may.readBus) return null;
  return (
    <>
      <ChangeButton class={ACTIONS[action].isDrastic ? 'danger' : undefined} onClick={() => setOpen(true)}>
        {title}
      </ChangeButton>
      {isOpen && <ActionDialog action={action} title={title} on={on} onClose={() => setOpen(false)} />}
    </>
  );
}
