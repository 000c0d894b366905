/** Some rules stand in one file. These tests find a second copy. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const PRODUCT = ['lib', 'shards', 'discovery', 'ops'];

function filesWith(pattern: RegExp, folders: readonly string[]): string[] {
  return folders
    .flatMap((folder) =>
      readdirSync(join(ROOT, folder), { recursive: true, encoding: 'utf8' }).map((file) =>
        join(folder, file),
      ),
    )
    .filter((file) => /\.tsx?$|python\/flowbus\/.+\.py$/.test(file))
    .filter((file) => pattern.test(readFileSync(join(ROOT, file), 'utf8')))
    .sort();
}

describe('one file', () => {
  it("compares a task's state in the broker", () => {
    const compares =
      /(record|task|safe|child|parent)[!?]*\.(state [!=]== '(waiting|done|failed)'|(suspended|question) [!=]==)|state [!=]== '(working|asking|cancelled)'|(hasEnded|canRunAgain)\([\w.!]*state\)/;
    assert.deepEqual(filesWith(compares, ['shards']), ['shards/tasks/life/life.ts']);
  });

  it('lists the errors that are worth a repeat, in each language', () => {
    const lists =
      /\b(OVERLOADED|RATE_LIMITED)\W{1,8}(MAILBOX_UNAVAILABLE|LIMIT_REACHED|OVERLOADED|SHUTTING_DOWN|TIMEOUT)\b|TEMPORARY_ERRORS:/;
    assert.deepEqual(filesWith(lists, PRODUCT), [
      'lib/python/flowbus/_ground/repeating.py',
      'lib/repeating.ts',
    ]);
  });

  it('has a backoff, in each language', () => {
    const doubles =
      /\w \*\* (Math\.)?(min)?\(?\W*(this\.|open\.|slot\.|entry\.)?(failures|tries|attempts)|min\(2 \* [\w.#]*(pause|wait|delay|backoff)/i;
    assert.deepEqual(filesWith(doubles, PRODUCT), [
      'lib/python/flowbus/_ground/repeating.py',
      'lib/repeating.ts',
    ]);
  });

  it('has a sleep', () => {
    const sleeps =
      /Promise\(\((\w+)\) => setTimeout\(\1|setTimeout.* from 'node:timers\/promises'|function sleep\(/;
    assert.deepEqual(filesWith(sleeps, PRODUCT), ['lib/repeating.ts']);
  });
});

describe('a mailbox that cannot serve a call', () => {
  it('says why', () => {
    const bare = /new FlowbusError\('MAILBOX_UNAVAILABLE'\)/;
    assert.deepEqual(filesWith(bare, PRODUCT), []);
  });
});
