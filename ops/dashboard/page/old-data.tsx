/**
 * Old data never looks live. Whatever loads data reports its lapse here. The page then says so once, dims what is old,
 * and turns its buttons off. The dashboard and the page of a link share this.
 */
import { type ComponentChildren, createContext } from 'preact';
import { useContext, useLayoutEffect, useState } from 'preact/hooks';

export const NO_ANSWER = 'The broker does not answer.';

/** A failure to keep data current. */
export interface Lapse {
  readonly reason: string;
  /** When the data came, by the browser's clock. Undefined if none has come. */
  readonly since: number | undefined;
  /** The broker is out of reach, so the whole page is old. */
  readonly isTotal: boolean;
}

const lapses = new Set<Lapse>();
const readers = new Set<(all: Lapse[]) => void>();

function announce(): void {
  for (const read of readers) read([...lapses]);
}

/** Reports `lapse` while the component is shown. */
export function useLapse(lapse: Lapse | undefined): void {
  useLayoutEffect(() => {
    if (lapse === undefined) return;
    lapses.add(lapse);
    announce();
    return () => {
      lapses.delete(lapse);
      announce();
    };
  }, [lapse]);
}

function useAllLapses(): readonly Lapse[] {
  const [all, read] = useState([...lapses]);
  useLayoutEffect(() => {
    readers.add(read);
    return () => readers.delete(read);
  }, []);
  return all;
}

const IsOld = createContext(false);

/** Whether the component stands in an old part of the page. */
export const useIsOld = (): boolean => useContext(IsOld);

/** The whole page, which is old while the broker is out of reach. */
export function Page({ children }: { children: ComponentChildren }) {
  const isOld = useAllLapses().some(({ isTotal }) => isTotal);
  return (
    <IsOld.Provider value={isOld}>
      <div class={isOld ? 'page old' : 'page'}>{children}</div>
    </IsOld.Provider>
  );
}

/** A part of the page that may be old while the rest is current. */
export function Part({ isOld, children }: { isOld: boolean; children: ComponentChildren }) {
  const isInOld = useIsOld();
  return (
    <IsOld.Provider value={isOld || isInOld}>
      <div class={isOld && !isInOld ? 'loaded old' : 'loaded'}>{children}</div>
    </IsOld.Provider>
  );
}

/** A dialog covers the notice of the page, so it has its own. The style sheet shows only the topmost one. */
export function OldDataNotice() {
  const all = useAllLapses();
  if (all.length === 0) return null;
  const { reason } = all.find(({ isTotal }) => isTotal) ?? all[0];
  const times = all.flatMap(({ since }) => since ?? []);
  const since =
    times.length > 0 &&
    new Date(Math.min(...times)).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });
  return (
    <p class="old-notice" role="alert">
      <strong>{reason}</strong> {since && `What is dimmed dates from ${since}. `}The page keeps trying.
    </p>
  );
}
