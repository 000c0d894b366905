/** Appends the seconds that each test file took to the file that FILE_TIMES names. */
import { appendFileSync } from 'node:fs';
import { relative } from 'node:path';

const times = new Map<string, number>();
let file = '';
let mark = 0;

/** Adds the time since the last call to the current file. */
function account(): void {
  const now = process.uptime();
  times.set(file, (times.get(file) ?? 0) + now - mark);
  mark = now;
}

/** `beforeAll` and `afterAll` run for each file when files run in parallel, and otherwise once. */
export const mochaHooks = {
  beforeAll(): void {
    times.clear();
    mark = process.uptime();
  },
  afterEach(this: Mocha.Context): void {
    file = relative('dist/test', this.currentTest!.file!);
    account();
  },
  afterAll(): void {
    if (times.size === 0) return;
    account();
    const suite = process.env.SUITE ?? 'quick';
    const lines = [...times].map(([path, seconds]) => `${seconds.toFixed(1)}\t${suite}\t${path}\n`);
    appendFileSync(process.env.FILE_TIMES!, lines.join(''));
  },
};
