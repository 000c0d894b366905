/** A list that the broker divides into pages. */
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { ask, type Parameters, queryOf } from './api.js';
import { type Polled, usePoll } from './hooks.js';
import { usePageState } from './page-state.js';
import { PageButton } from './table.js';

/** Milliseconds. */
const INTERVAL = 3000;
const ROWS = 50;

/** Polls one page, and returns it with the buttons that lead to the others. A new `filter` starts at the first. */
export function usePages<Page extends { readonly cursor: string | null }>(
  path: string,
  filter: Parameters,
): { polled: Polled<Page>; buttons: ComponentChildren } {
  const { changes } = usePageState();
  const query = queryOf(filter);
  /** The cursors that led to this page. */
  const [way, setWay] = useState({ query, cursors: [] as string[] });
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
  return { polled, buttons };
}
