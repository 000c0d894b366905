/**
 * Names the checkpoints of the calls to states. The next try of a step repeats its calls, but may set other values. So
 * inside a step, each `set` or `delete` fills a *place* that depends on the earlier ones for its entry. It is a repeat
 * only if it equals the latest write in that place. Otherwise it is new, and so are the entry's later calls.
 */
import { STATE } from '../../wire/checkpoint-names.js';
import { shortNameOf } from '../../wire/promise-waits.js';
import { digestOf } from './digest.js';
import type { Replay } from './durable/replay.js';
import type { Scopes } from './durable/scopes.js';

/** The name of such a write ends with its place, its number in that place, and a digest of its verb and value. */
const WRITE = / ([0-9a-f]{16})\.(\d+)\.([0-9a-f]{8})$/;

type Latest = Map<string, readonly [number: number, content: string]>;

/** By place. The limit on a task's checkpoints bounds them. */
const latestOf = new WeakMap<Replay, Latest>();

export function nameOfCall(
  { scopes, replay }: { readonly scopes: Scopes; readonly replay: Replay },
  verb: string,
  what: string,
  digestOfValue: () => string,
): string {
  const step = scopes.steps.at(-1);
  const place = digestOf(`${scopes.names.at(-1) ?? ''} ${what}${step?.lastWrites?.get(what) ?? ''}`);
  const stem = `${STATE}${shortNameOf(`${verb} ${what}`)} ${place}`;
  if (step === undefined || (verb !== 'set' && verb !== 'delete')) return `${stem}-${scopes.count(stem)}`;
  const latest = latestOf.getOrInsertComputed(replay, storedWritesOf);
  const content = digestOf(verb + digestOfValue()).slice(0, 8);
  const [number, before] = latest.get(place) ?? [0, content];
  const next = number + Number(before !== content);
  latest.set(place, [next, content]);
  const name = `${stem}.${next}.${content}`;
  step.lastWrites ??= new Map();
  step.lastWrites.set(what, name);
  return name;
}

function storedWritesOf({ known }: Replay): Latest {
  const latest: Latest = new Map();
  for (const name of known) {
    const [, place, number, content] = (name.startsWith(STATE) && WRITE.exec(name)) || [];
    if (place !== undefined) latest.set(place, [Number(number), content]);
  }
  return latest;
}
