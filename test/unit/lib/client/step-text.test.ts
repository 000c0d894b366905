import assert from 'node:assert/strict';
import { RunText, StepText, withoutCuts } from '../../../../lib/client/tasks/durable/step-text.js';

describe('The text of steps', () => {
  let run: RunText;
  let a: StepText;
  let b: StepText;
  /** What a reader has. An earlier run has written its start. */
  let shown: string;

  function write(text: string, ...steps: StepText[]): void {
    run.wrote(text, steps);
    shown += text;
  }

  function fail(step: StepText, running: StepText[] = []): string {
    shown = withoutCuts(shown, run.takeBack(step, running, [a, b]));
    step.removeTakenBack();
    return shown;
  }

  beforeEach(() => {
    [run, a, b, shown] = [new RunText(), new StepText(), new StepText(), '<'];
  });

  it('leaves with each failed try, also where parallel steps have mixed it', () => {
    for (const n of [1, 2]) {
      write(`a${n}`, a);
      write('-');
      write(`b${n}`, b);
    }
    assert.equal(fail(a), '<-b1-b2');
    write('a3', a);
    assert.equal(fail(b), '<--a3');
    assert.deepEqual([a.whole, b.whole, fail(a)], ['a3', '', '<--']);
  });

  it('stays for an inner step that still runs, and is kept for one that has ended', () => {
    const ended = new StepText();
    write('a', a);
    write('e', a, ended);
    write('b', a, b);
    assert.deepEqual([fail(a, [b]), a.whole, ended.removeTakenBack()], ['<b', 'b', 'e']);
  });

  it('is bounded, and leaves although the broker has only its end', () => {
    for (let n = 0; n < 3000; n++) write('a'.repeat(1000), a);
    write('>');
    assert.ok(a.whole.length < 1_200_000);
    shown = shown.slice(-1024 * 1024);
    assert.equal(fail(a), '>');
  });
});
