/** Finds the files that `docker build` would send, by the rules of .dockerignore. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join, relative } from 'node:path';

const WILDCARDS: Record<string, string> = { '**/': '(?:.*/)?', '*': '[^/]*', '.': '\\.' };

/** A pattern matches a path, and everything under it. */
function ruleOf(line: string): { keeps: boolean; pattern: RegExp } {
  assert.match(line, /^!?(?:\*\*\/|\*(?!\*)|[\w./-])+$/, 'this test does not know the syntax of the line');
  const source = line.replace(/^!/, '').replace(/\*\*\/|[*.]/g, (wildcard) => WILDCARDS[wildcard]);
  return { keeps: line.startsWith('!'), pattern: new RegExp(`^${source}(?:/|$)`) };
}

/** Lists the files of the context. The last rule that matches a file decides. */
export function contextOf(root: string): string[] {
  const rules = readFileSync(join(root, '.dockerignore'), 'utf8')
    .split('\n')
    .filter((line) => line !== '' && !line.startsWith('#'))
    .map(ruleOf);
  return readdirSync(root, { recursive: true, withFileTypes: true })
    .filter((entry) => !entry.isDirectory())
    .map((entry) => relative(root, join(entry.parentPath, entry.name)))
    .filter((file) => rules.findLast(({ pattern }) => pattern.test(file))?.keeps ?? true);
}
