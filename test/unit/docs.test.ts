import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { posix } from 'node:path';
import { CONFIG_KEYS } from '../../lib/config/index.js';

/** dist/test/unit/docs.test.js → the checkout. */
const ROOT = new URL('../../../', import.meta.url);
const FOLDERS = ['bench', 'discovery', 'docs', 'lib', 'ops', 'shards', 'test'];
const ARCHITECTURE = 'docs/implementers/architecture.md';

/** All files and folders below `folder`. The path of a folder ends with a slash. */
function pathsBelow(folder: string): string[] {
  return readdirSync(new URL(folder, ROOT), { withFileTypes: true }).flatMap((entry) => {
    const path = folder + entry.name;
    if (!entry.isDirectory()) return [path];
    return entry.name === 'node_modules' ? [] : [`${path}/`, ...pathsBelow(`${path}/`)];
  });
}

const PATHS = [...readdirSync(ROOT), ...FOLDERS.flatMap((name) => [`${name}/`, ...pathsBelow(`${name}/`)])];
const PAGES = PATHS.filter((path) => path.endsWith('.md'));

const read = (path: string): string => readFileSync(new URL(path, ROOT), 'utf8');

/** The text of a page without its code blocks. */
const proseOf = (page: string): string => read(page).replace(/^ *```.*?^ *```/gms, '');

/** The anchors that GitHub and npm make of headings. A repeated heading gets a number. */
function anchorsOf(page: string): string[] {
  const seen = new Map<string, number>();
  return [...proseOf(page).matchAll(/^#+ (.+)$/gm)].map(([, title]) => {
    const anchor = title
      .toLowerCase()
      .replace(/[^\p{L}\p{N} _-]/gu, '')
      .replaceAll(' ', '-');
    const count = seen.get(anchor) ?? 0;
    seen.set(anchor, count + 1);
    return count === 0 ? anchor : `${anchor}-${count}`;
  });
}

/** The source files and folders that a page names in backticks. Build output does not count. */
function sourcePathsOf(page: string): string[] {
  return [...proseOf(page).matchAll(/`(\w[\w./-]*(?:\.ts|\.js|\/))`/g)]
    .map(([, path]) => path)
    .filter((path) => !/^(dist|node_modules|bench\/out)\//.test(path));
}

/** A page may leave out the leading folders of a path, where its context gives them. */
const exists = (name: string): boolean => PATHS.some((path) => path === name || path.endsWith(`/${name}`));

describe('the Markdown pages', () => {
  it('link only to existing files and headings', () => {
    assert.ok(PAGES.includes('README.md') && PAGES.includes(ARCHITECTURE));
    const broken: string[] = [];
    for (const page of PAGES) {
      for (const [, link] of proseOf(page).matchAll(/\]\((?!https?:)([^)\s]+)\)/g)) {
        const [path, anchor] = link.split('#');
        const target = path === '' ? page : posix.join(posix.dirname(page), path);
        const resolves =
          existsSync(new URL(target, ROOT)) && (anchor === undefined || anchorsOf(target).includes(anchor));
        if (!resolves) broken.push(`${page}: ${link}`);
      }
    }
    assert.deepEqual(broken, []);
  });

  it('name only source files and folders that exist', () => {
    assert.ok(sourcePathsOf(ARCHITECTURE).includes('shards/live/routing/exchange.ts'));
    const maps = [ARCHITECTURE, ...PAGES.filter((page) => page.endsWith('README.md'))];
    const missing = maps.flatMap((page) =>
      sourcePathsOf(page)
        .filter((path) => !exists(path))
        .map((path) => `${page}: ${path}`),
    );
    assert.deepEqual(missing, []);
  });
});

describe('the manual', () => {
  const pages = PAGES.filter((page) => page.startsWith('docs/') && !page.startsWith('docs/implementers/'));
  const pagesWith = (pattern: RegExp): string[] => pages.filter((page) => pattern.test(read(page)));

  it('lists all its pages in its index', () => {
    const index = read('docs/README.md');
    assert.deepEqual(
      pages.filter((page) => !index.includes(`](${posix.relative('docs', page)})`)),
      ['docs/README.md'],
    );
  });

  it("describes a task's record, events and filters on one page", () => {
    for (const row of [/`deadlineAt`/, /^\| `(child|interrupted)`/m, /^\|.*`(idPrefix|--id-prefix)`/m])
      assert.deepEqual(pagesWith(row), ['docs/task-record.md'], String(row));
  });

  it("calls the entries of a task's timeline events, and not steps", () => {
    const phrases =
      /durable steps?\b|(numbered|stored|last|latest|text) steps?\b|steps? of (a|the) task|for (await \(const )?step (of|in) /i;
    assert.deepEqual(pagesWith(phrases), []);
    assert.doesNotMatch(read('docs/openapi.yaml'), phrases);
  });

  it('keeps the words worker, turn and share from their old second meanings', () => {
    const phrases = /mesh worker|\bturns? of (the|its) event loop|\b(a|its|their|the|this) share of/i;
    const sources = PATHS.filter((path) => /^(lib|shards|discovery|ops)\/.*\.tsx?$/.test(path));
    const commentsOf = (path: string): string =>
      read(path)
        .match(/^\s*(\/?\*|\/\/).*/gm)
        ?.join('\n') ?? '';
    assert.deepEqual(
      [...pagesWith(phrases), ...sources.filter((path) => phrases.test(commentsOf(path)))],
      [],
    );
  });

  it('has one table of limits, with the real defaults of the settings in it', () => {
    assert.deepEqual(pagesWith(/^#+ Limits$/m), ['docs/limits.md']);
    const named = [...read('docs/limits.md').matchAll(/`(\w+)` \((\d\w*)\)/g)];
    assert.ok(named.length > 10);
    for (const [, name, value] of named)
      assert.equal(CONFIG_KEYS.find((key) => key.name === name)?.fallbackText.split(',')[0], value, name);
  });

  it('has every page and heading that the source names', () => {
    const sources = PATHS.filter((path) => /^(lib|shards|discovery|ops)\/.*\.(tsx?|js|py|yaml)$/.test(path));
    const broken = sources.flatMap((path) =>
      [...read(path).matchAll(/(?:"([^"\n]+)" in )?(docs\/[\w/-]+\.md)/g)]
        .filter(([, title, page]) => !PAGES.includes(page) || (title && !read(page).includes(`# ${title}\n`)))
        .map(([reference]) => `${path}: ${reference}`),
    );
    assert.deepEqual(broken, []);
  });
});

describe('the figures of speed', () => {
  const page = read('docs/performance.md');
  const rowsOf = (text: string): string[][] =>
    text.split('\n').flatMap((line) => (/^\|.* ×/.test(line) ? [line.slice(2, -2).split(' | ')] : []));

  it('name their commit, and carry no verdict', () => {
    assert.match(page, /commit (?=[a-f]*\d)[\da-f]{7,40}\b/);
    for (const text of [page, read('bench/README.md')]) assert.doesNotMatch(text, /\b(goals?|missed|met)\b/i);
  });

  it('stand in the README as on the performance page', () => {
    const measured = rowsOf(page).map(([workload, against, ours, , ratio]) =>
      [workload, against, ours, ratio.split(' (')[0]].join(),
    );
    const repeated = rowsOf(read('README.md')).map((row) => row.join());
    assert.ok(repeated.length > 0);
    assert.deepEqual(
      repeated.filter((row) => !measured.includes(row)),
      [],
    );
  });

  it('are at most six in the README, each against another system, with the worst among them', () => {
    const shown = rowsOf(read('README.md'));
    const ratiosOf = (rows: string[][], column: number): number[] =>
      rows.filter(([, against]) => !against.includes('flowbus')).map((row) => Number.parseFloat(row[column]));
    assert.ok(shown.length <= 6);
    assert.equal(ratiosOf(shown, 3).length, shown.length);
    assert.equal(Math.min(...ratiosOf(shown, 3)), Math.min(...ratiosOf(rowsOf(page), 4)));
  });
});

describe('the path of a live message in the architecture page', () => {
  const [, section] = read(ARCHITECTURE).split(/^## /m);
  const steps = [...section.matchAll(/^\d+\. `([^`]+)`: (.+)$/gm)].map(([, file, text]) => ({ file, text }));

  it('names only functions that the file of each step defines', () => {
    assert.ok(steps.length > 0);
    for (const { file, text } of steps) {
      const names = [...text.matchAll(/`(?:\w+\.)?(\w+)`/g)].map(([, name]) => name);
      assert.ok(names.length > 0, file);
      for (const name of names)
        assert.ok(new RegExp(`^  (\\w+ )*${name}\\(`, 'm').test(read(file)), `${file}: ${name}`);
    }
  });
});
