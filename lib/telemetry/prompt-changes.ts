/** How the request that has stopped a task differs from the stored one, if the handler keeps prompts. Browsers load this file. */
import { nameOfStoppedCall } from '../wire/checkpoint-names.js';
import {
  type Absence,
  type CallSource,
  type Prompt,
  readPrompt,
  type StoredEvent,
} from './model-call-reader.js';

/** `removed` has become `added`. `head` and `tail` are the equal text around them. */
export interface Change {
  readonly place: string;
  readonly head: string;
  readonly removed: string;
  readonly added: string;
  readonly tail: string;
}

/** UTF-16 units around a change, and of each of its sides. */
const CONTEXT = 80;
const MAX_SIDE = 2000;
/** A change takes in the rest of its words, unless those are longer than this. */
const LONG_WORD = 30;
const MAX_CHANGES = 10;

/** Messages are counted by role, as in the error of the stop. */
function textsOf({ messages, settings }: Prompt): Map<string, string> {
  const counts = new Map<string, number>();
  const texts = new Map<string, string>();
  for (const { role, parts } of messages) {
    counts.set(role, (counts.get(role) ?? 0) + 1);
    texts.set(`${role} message ${counts.get(role)}`, parts.map(({ text }) => text).join('\n'));
  }
  return texts.set('tools and settings', settings);
}

function changeOf(place: string, before: string, after: string): Change {
  const most = Math.min(before.length, after.length);
  let [start, end] = [0, 0];
  while (start < most && before[start] === after[start]) start++;
  while (start + end < most && before.at(-1 - end) === after.at(-1 - end)) end++;
  start -= /\S*$/.exec(before.slice(Math.max(0, start - LONG_WORD), start))![0].length;
  end -= /^\S*/.exec(before.slice(before.length - end, before.length - end + LONG_WORD))![0].length;
  const cut = (text: string, size: number): string => (text.length > size ? `${text.slice(0, size)}…` : text);
  return {
    place,
    head: start > CONTEXT ? `…${before.slice(start - CONTEXT, start)}` : before.slice(0, start),
    removed: cut(before.slice(start, before.length - end), MAX_SIDE),
    added: cut(after.slice(start, after.length - end), MAX_SIDE),
    tail: cut(before.slice(before.length - end), CONTEXT),
  };
}

export function changesOf(before: Prompt, after: Prompt): Change[] {
  const [then, now] = [textsOf(before), textsOf(after)];
  return [...new Set([...now.keys(), ...then.keys()])]
    .filter((place) => then.get(place) !== now.get(place))
    .slice(0, MAX_CHANGES)
    .map((place) => changeOf(place, then.get(place) ?? '', now.get(place) ?? ''));
}

/** `call` is the model call that the error names, and `end` the number of the task's last event. */
export async function readChanges(
  source: CallSource,
  address: string,
  call: StoredEvent,
  end: number,
): Promise<Change[] | Absence> {
  const stopped = { n: end, data: '', checkpoint: { name: nameOfStoppedCall(call.n), ms: 0 } };
  const after = await readPrompt(source, address, stopped);
  if (typeof after === 'string') return after;
  const before = await readPrompt(source, address, call);
  return typeof before === 'string' ? before : changesOf(before, after);
}
