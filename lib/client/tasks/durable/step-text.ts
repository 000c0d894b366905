/** Knows which text of a run belongs to which step, so that the text of a failed try can be taken back. */
import { MAX_STREAM_BYTES } from '../../../wire/task.js';

/** Text that one step has written without another writer in between. Positions and lengths are in UTF-16 units. */
interface Span {
  /** Its position in the run's text, without all that was taken back. */
  at: number;
  text: string;
  readonly writer: StepText;
  isTakenBack: boolean;
}

/** A part to remove. It counts from the end, because earlier runs have written the start of the text. */
export type Cut = readonly [fromEnd: number, length: number];

const MAX_SPAN = 64 * 1024;

/** The text of one step, that of the steps inside it included. */
export class StepText {
  spans: Span[] = [];
  #length = 0;

  get whole(): string {
    return this.spans.map(({ text }) => text).join('');
  }

  /** `span` is new, or has grown by `length`. */
  add(span: Span, length: number): void {
    if (this.spans.at(-1) !== span) this.spans.push(span);
    this.#length += length;
    // The broker keeps no more either.
    while (this.#length - this.spans[0].text.length > MAX_STREAM_BYTES)
      this.#length -= this.spans.shift()!.text.length;
  }

  /** Forgets the text that was taken back, and returns it. */
  removeTakenBack(): string {
    const text = this.spans.map(({ text, isTakenBack }) => (isTakenBack ? text : '')).join('');
    this.spans = this.spans.filter(({ isTakenBack }) => !isTakenBack);
    this.#length -= text.length;
    return text;
  }
}

export class RunText {
  #end = 0;

  /** `steps` are those around the writer, the innermost last. */
  wrote(text: string, steps: readonly StepText[]): void {
    const at = this.#end;
    const writer = steps.at(-1);
    this.#end += text.length;
    if (writer === undefined || text === '') return;
    let span = writer.spans.at(-1);
    const goesOn = span?.writer === writer && !span.isTakenBack && span.at + span.text.length === at;
    if (goesOn && span!.text.length < MAX_SPAN) span!.text += text;
    else span = { at, text, writer, isTakenBack: false };
    for (const step of steps) step.add(span!, text.length);
  }

  /** The steps `running` inside `failed` go on, and keep their text. `open` are all steps that may yet fail. */
  takeBack(failed: StepText, running: readonly StepText[], open: readonly StepText[]): Cut[] {
    const spansOf = (steps: readonly StepText[]): Set<Span> =>
      new Set(steps.flatMap(({ spans }) => spans).filter(({ isTakenBack }) => !isTakenBack));
    const taken = spansOf([failed]).difference(spansOf(running));
    if (taken.size === 0) return [];
    const cuts: Cut[] = [];
    let removed = 0;
    for (const span of [...spansOf([failed, ...open])].sort((a, b) => a.at - b.at)) {
      span.isTakenBack = taken.has(span);
      if (span.isTakenBack) {
        cuts.push([this.#end - span.at, span.text.length]);
        removed += span.text.length;
      } else span.at -= removed;
    }
    this.#end -= removed;
    return cuts;
  }
}

/** `cuts` are in the order of the text. They may lie before its start, if the broker has evicted that. */
export function withoutCuts(text: string, cuts: readonly Cut[]): string {
  let [kept, from] = ['', 0];
  for (const [fromEnd, length] of cuts) {
    kept += text.slice(from, Math.max(text.length - fromEnd, 0));
    from = Math.max(text.length - fromEnd + length, 0);
  }
  return kept + text.slice(from);
}
