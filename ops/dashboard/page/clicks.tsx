/** Makes sure that a click acts once, and on what the person saw. The dashboard and the page of a link share it. */
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { useIsOld } from './old-data.js';

/** Milliseconds. It is longer than a slow double click, and than a hand needs to stop. */
const REST = 1000;
/** Pixels by which the two clicks of a double click may differ. */
const SLIP = 16;

/** The first click of a double click may open or close a dialog. The second must not hit whatever is there by then. */
export function dropStrayClicks(): void {
  let last = { control: null as Element | null, dialog: null as Element | null, x: 0, y: 0, at: -REST };
  const check = (event: MouseEvent): void => {
    const { clientX: x, clientY: y, timeStamp: at, detail } = event;
    const control = (event.target as Element).closest('button, a');
    // A click by keyboard has no place.
    if (control === null || detail === 0) return;
    const dialog = control.closest('dialog');
    // The system counts only quick double clicks.
    const isSlowRepeat =
      dialog !== last.dialog && at - last.at <= REST && Math.hypot(x - last.x, y - last.y) <= SLIP;
    if (control === last.control || (detail === 1 && !isSlowRepeat)) {
      last = { control, dialog, x, y, at };
      return;
    }
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener('click', check, { capture: true });
  // A held Enter would click a button, or send a form, again and again.
  addEventListener('keydown', (event) => {
    if (event.repeat && event.key === 'Enter' && !(event.target instanceof HTMLTextAreaElement))
      event.preventDefault();
  });
}

export interface GuardedProps {
  readonly children: ComponentChildren;
  readonly onClick: (form: HTMLFormElement | null) => unknown;
  /** With `submit`, Enter in a field of its form clicks it too, and the form must be valid. */
  readonly type?: 'button' | 'submit';
  readonly class?: string;
  readonly describedBy?: string;
  /** New data can put this button where another stood. So it also ignores the pointer after it has appeared or moved. */
  readonly mayReplace?: boolean;
}

/**
 * Ignores clicks beside old data, and while the promise of `onClick` is pending. It also rests for a moment after either,
 * and after a new label.
 */
export function GuardedButton({ onClick, mayReplace, describedBy, type = 'button', ...rest }: GuardedProps) {
  const button = useRef<HTMLButtonElement>(null);
  const state = useRef({ label: '', top: -Infinity, readyAt: 0, placedAt: -REST }).current;
  const isOld = useIsOld();
  const [, redraw] = useState({});
  const restUntil = (time: number): void => {
    state.readyAt = time;
    redraw({});
  };
  useLayoutEffect(() => {
    const element = button.current!;
    const now = performance.now();
    const label = `${isOld} ${element.textContent}`;
    if (state.label && state.label !== label) state.readyAt = Math.max(state.readyAt, now + REST);
    state.label = label;
    if (mayReplace) {
      if (Math.abs(element.offsetTop - state.top) > SLIP) state.placedAt = now;
      state.top = element.offsetTop;
    }
    const wait = Math.max(state.readyAt, state.placedAt + REST) - now;
    // `disabled` would drop the keyboard's focus.
    element.ariaDisabled = `${isOld || wait > 0}`;
    const timer = wait > 0 && wait < Infinity ? setTimeout(() => redraw({}), wait) : undefined;
    return () => clearTimeout(timer);
  });
  // A change often removes its own button. The keyboard must not start again from the top of the page.
  useLayoutEffect(() => {
    const element = button.current!;
    return () => {
      if (element === document.activeElement)
        element.closest<HTMLElement>('dialog, main')?.focus({ preventScroll: true });
    };
  }, []);
  // After an edit, a click on the form's button is no repeat.
  useLayoutEffect(() => {
    const { form } = button.current!;
    const wake = (): unknown => state.readyAt < Infinity && restUntil(0);
    form?.addEventListener('input', wake);
    return () => form?.removeEventListener('input', wake);
  }, []);
  const click = (event: MouseEvent): void => {
    event.preventDefault();
    // The event has the time of the click itself, even if a busy page handles it later.
    const { timeStamp, detail } = event;
    if (isOld || timeStamp < state.readyAt || (detail > 0 && timeStamp < state.placedAt + REST)) return;
    const { form } = button.current!;
    if (type === 'submit' && !form!.reportValidity()) return;
    const action = onClick(form);
    if (!(action instanceof Promise)) return;
    restUntil(Infinity);
    void action.finally(() => restUntil(performance.now() + REST));
  };
  return <button {...rest} ref={button} type={type} aria-describedby={describedBy} onClick={click} />;
}
