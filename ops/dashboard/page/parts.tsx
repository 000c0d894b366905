/** The building blocks of the views. Preact writes every string as text, never as markup. */

import type { ComponentChildren } from 'preact';
import { useId, useLayoutEffect, useRef } from 'preact/hooks';
import { showMissing } from '../../../lib/telemetry/format.js';
import { GuardedButton, type GuardedProps } from './clicks.js';
import type { Polled } from './hooks.js';
import { OldDataNotice, Part } from './old-data.js';
import { usePageState } from './page-state.js';

interface Parent {
  readonly children?: ComponentChildren;
}

export type Tone = 'good' | 'busy' | 'warn' | 'bad' | 'plain';

export function Badge({ tone, children }: Parent & { tone: Tone }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Panel({
  title,
  tools,
  children,
  class: look = '',
}: Parent & { title: string; class?: string; tools?: ComponentChildren }) {
  return (
    <section class={`panel ${look}`} aria-label={title}>
      <header>
        <h2>{title}</h2>
        {tools && <div class="tools">{tools}</div>}
      </header>
      {children}
    </section>
  );
}

export function Note({ children }: Parent) {
  return <p class="note">{children}</p>;
}

export function Problem({ error }: { error?: Error }) {
  return (
    error && (
      <p class="problem" role="alert">
        {error.message}
      </p>
    )
  );
}

/** Names the shards and nodes that did not answer. */
export function Missing({ names }: { names: readonly string[] }) {
  return (
    names.length > 0 && <p class="problem mild">This is incomplete. No answer from {showMissing(names)}.</p>
  );
}

/** Shows the data once it has arrived, and dims it while it is out of date. */
export function Loaded<T extends object>(props: {
  polled: Polled<T & { readonly missing?: readonly string[] }>;
  children: (data: T) => ComponentChildren;
}) {
  const { error, lapse, last, data = last } = props.polled;
  if (data === undefined)
    return error && !lapse ? <Problem error={error} /> : <Note>{lapse ? 'Not loaded.' : 'Loading…'}</Note>;
  return (
    <>
      <Missing names={lapse ? [] : (data.missing ?? [])} />
      <Part isOld={lapse !== undefined}>{props.children(data)}</Part>
    </>
  );
}

/** A name that opens its details. */
export function Opener({ name, onOpen }: { name: string; onOpen: () => void }) {
  return (
    <button type="button" class="opener" title={name} onClick={onOpen}>
      {name}
    </button>
  );
}

/** A text of any length in a table. Its first lines show, and its title has all of it. */
export function Lines({ text }: { text: string }) {
  return (
    <span class="lines" title={text}>
      {text}
    </span>
  );
}

/** Leaves out the facts whose value is null. */
export function Facts({
  facts,
  class: look = 'facts',
}: {
  facts: Record<string, ComponentChildren>;
  class?: string;
}) {
  const known = Object.entries(facts).filter(([, value]) => value !== null);
  return (
    <dl class={look}>
      {known.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

interface Control {
  readonly label: string;
  readonly value: string;
  readonly onChange: (value: string) => void;
}

export function Search({ label, value, onChange }: Control) {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      value={value}
      spellcheck={false}
      autocapitalize="off"
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  );
}

/** `none` names the empty choice, if there is one. */
export function Choice({
  label,
  value,
  onChange,
  ...props
}: Control & { options: readonly string[]; none?: string }) {
  return (
    <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {props.none && <option value="">{props.none}</option>}
      {props.options.map((option) => (
        <option key={option} value={option}>
          {option}
        </option>
      ))}
    </select>
  );
}

/** A button for a change. Only a token that may change things sees it. */
export function ChangeButton(props: GuardedProps) {
  return usePageState().may.changeTopics && <GuardedButton {...props} />;
}

/**
 * The browser keeps the focus inside a modal dialog, closes it on Escape, and then returns the focus. Its event
 * `close` comes a frame later, and would close a dialog that the next key has opened. `cancel` comes at once.
 */
export function Dialog({
  title,
  onClose,
  children,
  class: look,
}: Parent & { title: string; class?: string; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const heading = useId();
  useLayoutEffect(() => {
    const element = dialog.current!;
    element.showModal();
    return () => element.close();
  }, []);
  return (
    <dialog ref={dialog} class={look} aria-labelledby={heading} onCancel={onClose}>
      <header>
        <h2 id={heading}>{title}</h2>
        <button type="button" onClick={onClose}>
          Close
        </button>
      </header>
      <OldDataNotice />
      {children}
      {usePageState().outcome}
    </dialog>
  );
}
