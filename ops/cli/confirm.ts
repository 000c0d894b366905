/** Asks at the terminal before a command changes many tasks. */
import { createInterface } from 'node:readline';
import { CommandError, Exit } from './exit.js';
import type { Output } from './output.js';

/** `deed` is such as "cancel 3 tasks". */
export async function confirm(deed: string, output: Output): Promise<boolean> {
  if (!process.stdin.isTTY)
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      `there is no terminal to ask whether to ${deed}`,
      'add --yes',
    );
  output.notice(`flowbus: ${deed}? [y/N]`);
  const prompt = createInterface({ input: process.stdin, terminal: false });
  const { value = '' } = await prompt[Symbol.asyncIterator]().next();
  prompt.close();
  return /^y(es)?$/i.test(value.trim());
}
