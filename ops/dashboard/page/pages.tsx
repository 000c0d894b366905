/** A list that the broker divides into pages. */
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useState } from 'preact/hooks';
import { ask, type Parameters, queryOf } from './api.js';
import { addressQuery, type Polled, storeFilter, usePoll } from './hooks.js';
import { usePageState } from './page-state.js';
import { PageButton } from './table.js';

/** Milliseconds. */
const INTERVAL = 3000;
const ROWS = 50;
/** The address keeps this many cursors. After a reload, the page before the oldest is the first one. */
const KEPT_CURSORS = 20;

/** Polls one page, and returns it with the buttons that lead to the others. A new `filter` starts at the first. */
export function usePages<Page extends { readonly cursor: string | null }>(
  path: string,
  filter: Parameters,
): { polled: Polled<Page>; buttons: ComponentChildren; isFirst: boolean } {
  const { changes } = usePageState();
  const query = queryOf(filter);
  /** The cursors that led to this page. */
  const [way, setWay] = useState(() => ({ query, cursors: addressQuery().getAll('cursor') }));
  useLayoutEffect(() => storeFilter('cursor', way.cursors.slice(-KEPT_CURSORS)), [way]);
  if (way.query !== query) setWay({ query, cursors: [] });
  const cursors = way.query === query ? way.cursors : [];
  const cursor = cursors.at(-1) ?? null;
  const place = `${query} ${cursor}`;
  const polled = usePoll(
    async (signal) => ({ ...(await ask<Page>(path, { ...filter, cursor, limit: ROWS }, { signal })), place }),
    INTERVAL,
    [place, changes],
  );
  // The previous page stays on screen until this one has come.
  const next = polled.data?.place === place ? polled.data.cursor : null;
  const go = (to: string[]): void => setWay({ query, cursors: to });
  const buttons = (
    <>
      <PageButton label="Previous" isEnabled={cursor !== null} onClick={() => go(cursors.slice(0, -1))} />
      <PageButton label="Next" isEnabled={next !== null} onClick={() => go([...cursors, next!])} />
    </>
  );
  return { polled, buttons, isFirst: cursor === null };
}
