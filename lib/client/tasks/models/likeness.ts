/** Tells whether a request is an earlier one after an edit, from their outlines. */
import { canStream } from './as-stream.js';
import { type FullOutline, isEmbedding, type Outline } from './outline.js';

/** Instructions are alike from this similarity on. Less will do for a call with tools, which those identify too. */
const ALIKE = { plain: 0.6, withTools: 0.4 };
/** Instructions that keep this share of the earlier words have only been extended. */
const EXTENDED = 0.9;
/** Of several alike instructions, one is the closest if its similarity is higher by this much. */
const CLEAR_LEAD = 0.1;
/** These tell apart requests that fit one answer. The first counts most. */
const TELLING = ['userWithDates', 'lastReply', 'system', 'model'] as const;
/** How an error calls the parts of a request. */
const PARTS = {
  step: 'enclosing step',
  format: 'API or stream option',
  userWithDates: 'user messages',
  system: 'instructions',
  tools: 'tools',
  turn: 'number of tool results',
  model: 'model',
} as const;

/** The share of the earlier words that the instructions still have. */
function keptOf({ words }: FullOutline, { sample }: Outline): number {
  return sample.filter((word) => words.has(word)).length / sample.length;
}

/** Estimates the cosine of the two sets of words: 1 if they are equal, and 0 if they share none. */
function similarity(now: FullOutline, then: Outline): number {
  const { wordCount } = now.outline;
  if (wordCount === 0 || then.wordCount === 0) return Number(wordCount === then.wordCount);
  return Math.min(keptOf(now, then) * then.wordCount, wordCount) / Math.sqrt(then.wordCount * wordCount);
}

export function hasAlikeInstructions(now: FullOutline, then: Outline): boolean {
  const hasTools = sharesTool(now.outline, then);
  if (hasTools && (now.outline.wordCount === 0 || then.wordCount === 0)) return true;
  return similarity(now, then) >= (hasTools ? ALIKE.withTools : ALIKE.plain) || keptOf(now, then) >= EXTENDED;
}

function sharesTool(now: Outline, then: Outline): boolean {
  return now.tools.some((tool) => then.tools.includes(tool));
}

export function hasSameTexts(now: Outline, then: Outline | undefined): boolean {
  return now.system === then?.system && now.userWithDates === then.userWithDates;
}

export function offersAll(now: Outline, tools: readonly string[]): boolean {
  return tools.every((tool) => now.tools.includes(tool));
}

/** Vectors of two models, or of two sizes, cannot be compared. */
function isOtherEmbedding(now: Outline, then: Outline): boolean {
  return isEmbedding(now.format) && (now.model !== then.model || now.system !== then.system);
}

/** Whether the answer to `then` is of any use to `now`, whatever their texts are. */
export function canServe(now: Outline, then: Outline): boolean {
  const canRead = now.format === then.format || canStream(then.format, now.format);
  return canRead && now.step === then.step && !isOtherEmbedding(now, then);
}

/** Empty for an answer of release 0.2.0, which stored no outline. */
export function changedParts(now: Outline, then: Outline | undefined): string[] {
  if (then === undefined) return [];
  const fields = (Object.keys(PARTS) as (keyof typeof PARTS)[]).filter(
    (field) => `${now[field]}` !== `${then[field]}`,
  );
  return fields.length > 0 ? fields.map((field) => PARTS[field]) : ['options, dates or earlier turns'];
}

/** Whether `now` can be `then` with edited instructions, other tools or options, another model, or another date. */
export function isEditOf(now: FullOutline, then: Outline): boolean {
  const { turn, user } = now.outline;
  if (turn !== then.turn || user !== then.user || !canServe(now.outline, then)) return false;
  return (then.tools.length === 0 || sharesTool(now.outline, then)) && hasAlikeInstructions(now, then);
}

/** Whether `now` could be `then` after a larger change. Release 0.2.0 stored no outline, so there any call could. */
export function mayReplace(now: FullOutline, then: Outline | undefined): boolean {
  if (then === undefined) return now.outline.step === '';
  if (isOtherEmbedding(now.outline, then)) return false;
  return (
    now.outline.step === then.step && (now.outline.user === then.user || hasAlikeInstructions(now, then))
  );
}

/** Whether an answer to `now` could call the tools again that the answer to `then` has called. */
export function mayRepeatTools({ outline: now }: FullOutline, then: Outline | undefined): boolean {
  if (then === undefined) return now.tools.length > 0;
  return sharesTool(now, then) && (now.step === then.step || now.user === then.user);
}

/** Whether `other` is a request with another purpose than `now`, and is at least as close to `then`. */
export function hasBetterClaim(other: FullOutline, now: FullOutline, then: Outline): boolean {
  if (TELLING.every((field) => other.outline[field] === now.outline[field]) || !isEditOf(other, then))
    return false;
  for (const field of TELLING) {
    const isOthers = other.outline[field] === then[field];
    if (isOthers !== (now.outline[field] === then[field])) return isOthers;
  }
  return similarity(other, then) >= similarity(now, then);
}

/** Narrows the answers that fit a request down to those that fit best. */
export function closestOf<T extends { readonly outline: Outline | undefined }>(
  now: FullOutline,
  answers: T[],
): T[] {
  for (const field of TELLING) {
    const equal = answers.filter(({ outline }) => outline?.[field] === now.outline[field]);
    if (equal.length > 0) answers = equal;
  }
  const scores = answers.map(({ outline }) => (outline ? similarity(now, outline) : 0));
  const best = Math.max(...scores);
  return answers.filter((_, at) => scores[at] > best - CLEAR_LEAD);
}
