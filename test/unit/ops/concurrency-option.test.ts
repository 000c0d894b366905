import assert from 'node:assert/strict';
import { Output } from '../../../ops/cli/output.js';
import { createProgram } from '../../../ops/cli/program.js';

/** Parses a command line without running it, and returns the `concurrency` that its command would get. */
async function concurrencyOf(...words: string[]): Promise<unknown> {
  const silent = { isTTY: false, write: () => {} };
  const program = await createProgram(new Output(silent, silent, {}), () => {}, words);
  const command = program.commands.find((one) => one.name() === words[0])!.action(() => {});
  await program.parseAsync(words, { from: 'user' });
  return command.optsWithGlobals().concurrency;
}

describe('the option --concurrency', () => {
  const work = (value: string) => concurrencyOf('work', 'review', '--exec', 'true', '--concurrency', value);
  const attach = (value: string) => concurrencyOf('attach', 'review', '--concurrency', value, '--', 'gemini');

  it('gives `work` a number or a range', async () => {
    assert.equal(await work('4'), 4);
    assert.deepEqual(await work('2-16'), { min: 2, max: 16 });
    await assert.rejects(work('0'), { code: 'commander.invalidArgument' });
  });

  it('gives `attach` a number, but no range', async () => {
    assert.equal(await attach('4'), 4);
    await assert.rejects(attach('2-16'), { code: 'commander.invalidArgument' });
  });
});
