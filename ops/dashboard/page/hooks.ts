/** Loads data only while somebody can see the page. */
import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { lapseOf, type Parameters, queryOf } from './api.js';
import { type Lapse, useIsOld, useLapse } from './old-data.js';

/** The page waits at least this many times as long as a load took, so it asks a busy broker less often. */
const BACK_OFF = 4;
/** Milliseconds. A dead node makes each answer late too, and the page must stay current then. */
const LONGEST_BACK_OFF = 5000;
/** Milliseconds. */
export const RETRY = 2000;
const TYPING_PAUSE = 250;

const DARK = matchMedia('(prefers-color-scheme: dark)');
/** As in the style sheet. */
const PHONE = matchMedia('(max-width: 700px)');

function useWatched<T>(target: EventTarget, event: string, read: () => T): T {
  const [value, setValue] = useState(read);
  useEffect(() => {
    const update = (): void => setValue(read());
    update();
    target.addEventListener(event, update);
    return () => target.removeEventListener(event, update);
  }, []);
  return value;
}

const useVisible = (): boolean => useWatched(document, 'visibilitychange', () => !document.hidden);

export const usePhone = (): boolean => useWatched(PHONE, 'change', () => PHONE.matches);

export const useDark = (): boolean => useWatched(DARK, 'change', () => DARK.matches);

export const addressQuery = (): URLSearchParams => new URLSearchParams(location.hash.replace(/^[^?]*/, ''));
const viewName = (hash = location.hash): string => hash.slice(1).split('?')[0];

/** The parameters that open one item of a view, in place of its list. */
const OPENS_ITEM = /[?&](task|name)=/;
/** The address of the last list that the reader has left. */
let lastList = '';

/** The address after `#`, such as `dead-letters?mailbox=agent:a`, as it was when the reader last followed a link. */
export function useNavigation(): { name: string; query: URLSearchParams } {
  const read = () => ({ name: viewName(), query: addressQuery() });
  const [navigation, setNavigation] = useState(read);
  useLayoutEffect(() => {
    const update = ({ oldURL }: HashChangeEvent): void => {
      const { hash } = new URL(oldURL);
      if (!OPENS_ITEM.test(hash)) lastList = hash;
      setNavigation(read());
    };
    addEventListener('hashchange', update);
    return () => removeEventListener('hashchange', update);
  }, []);
  return navigation;
}

/** Keeps a filter or a page in the address, so that it survives a reload and Back. This adds no entry to the history. */
export function storeFilter(name: string, values: string | readonly string[]): void {
  const query = addressQuery();
  const wanted = [values].flat().filter(Boolean);
  if (`${query.getAll(name)}` === `${wanted}`) return;
  query.delete(name);
  for (const value of wanted) query.append(name, value);
  history.replaceState(null, '', `#${viewName()}${query.size > 0 ? `?${query}` : ''}`);
}

/** Like `useState`, for a parameter of the address. */
export function useFilter(name: string): [string, (value: string) => void] {
  const [value, setValue] = useState(() => addressQuery().get(name) ?? '');
  const set = (next: string): void => {
    setValue(next);
    storeFilter(name, next);
  };
  return [value, set];
}

export const linkTo = (view: string, parameters: Parameters = {}): string => `#${view}${queryOf(parameters)}`;

/** Leads from an item back to its list, with the filters and the page that the reader has left. */
export const linkToList = (view: string): string => (viewName(lastList) === view ? lastList : linkTo(view));

/** Follows `text` once the user has stopped typing. */
export function useSettled(text: string): string {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), TYPING_PAUSE);
    return () => clearTimeout(timer);
  }, [text]);
  return settled.trim();
}

/** Repeats `step` while the tab is visible. It resolves with the pause (ms). New `inputs` abort it. */
export function useRepeat(
  step: (signal: AbortSignal) => Promise<number>,
  inputs: readonly unknown[],
  isWanted = true,
): void {
  const isActive = useVisible() && isWanted;
  useEffect(() => {
    if (!isActive) return;
    const abort = new AbortController();
    let timer = 0;
    const run = async (): Promise<void> => {
      const wait = await step(abort.signal);
      if (!abort.signal.aborted) timer = window.setTimeout(run, wait);
    };
    void run();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [isActive, ...inputs]);
}

export interface Polled<T> {
  /** The last good answer. After a failure, it stays only if the whole page is dimmed. */
  readonly data?: T;
  readonly error?: Error;
  /** Set while `error` may pass. The frame shows it, and `Loaded` dims `last`. */
  readonly lapse?: Lapse;
  readonly last?: T;
}

/** `interval` is in milliseconds. A function chooses it for each answer, without a back-off. */
export function usePoll<T>(
  load: (signal: AbortSignal) => Promise<T>,
  interval: number | ((data: T) => number),
  inputs: readonly unknown[] = [],
): Polled<T> {
  const [polled, setPolled] = useState<Polled<T> & { at?: number }>({});
  useRepeat(async (signal) => {
    const began = performance.now();
    const backOff = (least: number): number =>
      Math.max(least, Math.min(BACK_OFF * (performance.now() - began), LONGEST_BACK_OFF));
    try {
      const last = await load(signal);
      if (!signal.aborted) setPolled({ last, at: Date.now() });
      return typeof interval === 'number' ? backOff(interval) : interval(last);
    } catch (thrown) {
      const error = thrown as Error;
      if (signal.aborted) return 0;
      setPolled(({ last, at }) => {
        const lapse = lapseOf(error, at);
        return lapse ? { error, lapse, last, at } : { error };
      });
      return backOff(RETRY);
    }
  }, inputs);
  const { lapse, last } = polled;
  useLapse(lapse);
  return { ...polled, data: useIsOld() || lapse?.isTotal !== false ? last : undefined };
}

/** Loads what never changes. */
export function useOnce<T>(load: (signal: AbortSignal) => Promise<T>): Polled<T> {
  const [polled, setPolled] = useState<Polled<T>>({});
  useEffect(() => {
    const abort = new AbortController();
    load(abort.signal).then(
      (data) => setPolled({ data }),
      (error) => setPolled({ error }),
    );
    return () => abort.abort();
  }, []);
  return polled;
}
