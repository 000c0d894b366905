import { createInterface } from 'node:readline';
import { CommandError, Exit } from './exit.js';
import type { Output } from './output.js';

/** Asks at the terminal. `deed` is such as "cancel 3 tasks". */
export async function confirm(deed: string, output: Output): Promise<boolean> {
  if (!process.stdin.isTTY)
    throw new CommandError(Exit.usage, 'BAD_OPTION', `nobody can confirm to ${deed}`, 'add --yes');
  output.notice(`flowbus: ${deed}? [y/N]`);
  const prompt = createInterface({ input: process.stdin, terminal: false });
  const { value = '' } = await prompt[Symbol.asyncIterator]().next();
  prompt.close();
  return /^y(es)?$/i.test(value.trim());
}
