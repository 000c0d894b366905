/** Searches, replays and purges dead letters. */
import type { LetterCount, LetterDetail, LetterPage, LetterSummary } from '../../../lib/dead-letter.js';
import { counted, exactly } from '../../../lib/telemetry/format.js';
import { ask, askExactly } from './api.js';
import { contains } from './text.js';

const PAGE = 500;
/** A search for text reads up to this many letters for each one that is wanted. */
const SEARCH_DEPTH = 50;

/** The filters that the broker knows. An empty one matches every letter. */
export type Filter = Readonly<Record<'topic' | 'mailbox' | 'kind', string>>;

/** The broker cannot search for text or for a part of a name, so such a search selects its letters by their ids. */
export type Selection = { readonly ids: readonly string[] } | { readonly filter: Filter };

export interface Found {
  readonly letters: readonly LetterSummary[];
  /** The letters that this search stands for. */
  readonly selection: Selection;
  readonly read: number;
  readonly hasMore: boolean;
  readonly missing: readonly string[];
}

const textOf = ({ id, topic, mailbox, from, kind, reason }: LetterSummary): string =>
  [id, topic, mailbox, from, kind, reason].join('\n');

/** Whether a letter has exactly this mailbox. */
async function isWholeName(mailbox: string, signal: AbortSignal): Promise<boolean> {
  const { letters } = await ask<LetterPage>('dead-letters', { mailbox, limit: 1 }, { signal });
  return letters.length > 0;
}

/** The mailbox may be any part of a name. */
export async function findLetters(
  given: Filter,
  text: string,
  wanted: number,
  signal: AbortSignal,
): Promise<Found> {
  const part = given.mailbox === '' || (await isWholeName(given.mailbox, signal)) ? '' : given.mailbox;
  const filter = part === '' ? given : { ...given, mailbox: '' };
  const isSearch = text + part !== '';
  const matching: LetterSummary[] = [];
  const missing = new Set<string>();
  const limit = isSearch ? PAGE : Math.min(wanted, PAGE);
  let read = 0;
  let cursor: string | null = null;
  do {
    const page: LetterPage = await ask('dead-letters', { ...filter, limit, cursor }, { signal });
    matching.push(
      ...page.letters.filter((letter) => contains(textOf(letter), text) && contains(letter.mailbox, part)),
    );
    for (const name of page.missing) missing.add(name);
    read += page.letters.length;
    cursor = page.cursor;
  } while (cursor !== null && matching.length < wanted && read < SEARCH_DEPTH * wanted);
  const letters = matching.slice(0, wanted);
  const selection = isSearch ? { ids: letters.map(({ id }) => id) } : { filter };
  return {
    letters,
    selection,
    read,
    hasMore: cursor !== null || matching.length > wanted,
    missing: [...missing],
  };
}

export interface Letter extends LetterDetail {
  readonly advice: string;
}

export function readLetter(id: string, signal: AbortSignal): Promise<Letter> {
  return askExactly(`dead-letters/${encodeURIComponent(id)}`, {}, { signal });
}

const CHANGES = {
  replay: { path: 'dead-letters/replay', method: 'POST', done: 'Replayed' },
  purge: { path: 'dead-letters', method: 'DELETE', done: 'Purged' },
};
export type Change = keyof typeof CHANGES;

/** Resolves with a sentence about the result. Rejects if a letter may remain, and says how far it came. */
export async function changeLetters(change: Change, selection: Selection): Promise<string> {
  const { path, method, done } = CHANGES[change];
  const choices =
    'ids' in selection
      ? selection.ids.map((id) => ({ id }))
      : [Object.values(selection.filter).some(Boolean) ? selection.filter : { all: 'true' }];
  let count = 0;
  const problems = new Set<string>();
  for (const choice of choices) {
    let cursor: string | null = null;
    try {
      do {
        const result: LetterCount = await ask(path, { ...choice, cursor }, { method });
        count += result.done;
        for (const { code } of result.refused) problems.add(`Some were refused with ${code}.`);
        for (const name of result.missing) problems.add(`No answer from ${name}.`);
        cursor = result.cursor;
      } while (cursor !== null);
    } catch (error) {
      problems.add((error as Error).message);
      break;
    }
  }
  const result = `${done} ${counted(count, 'dead letter')}.`;
  if (problems.size > 0) throw new Error([result, ...problems].join(' '));
  return result;
}

export function describeSelection(selection: Selection): string {
  if ('ids' in selection)
    return selection.ids.length === 1
      ? `the dead letter ${selection.ids[0]}`
      : `the ${exactly(selection.ids.length)} dead letters that were found`;
  const conditions = Object.entries(selection.filter).flatMap(([name, value]) =>
    value ? `${name} ${value}` : [],
  );
  return conditions.length === 0 ? 'all dead letters' : `all dead letters with ${conditions.join(' and ')}`;
}
