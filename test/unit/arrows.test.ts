import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

/** dist/test/unit/arrows.test.js → the checkout. */
const ROOT = resolve(dirname(fileURLToPath(import.meta.url)), '../../..');

/** Which folder may import from which others; each may import from itself. */
const ARROWS: Record<string, string[]> = {
  lib: [],
  shards: ['lib'],
  discovery: ['lib'],
  ops: ['lib', 'shards', 'discovery'],
  bench: ['lib', 'shards', 'discovery', 'ops'],
  test: ['lib', 'shards', 'discovery', 'ops', 'bench'],
};

/** The rooms of each folder, top first. A room is a folder or a loose file, and may import only rooms after it. Types count too. */
const ROOMS: Record<string, string> = {
  shards: 'engine primary serving tasks stored live base',
  'shards/primary': 'processes recovery figures',
  'shards/serving': 'open-connections shard shard-control connections handover security cluster admin',
  'shards/tasks': `state budgets quotas schedules sharing router tasks commands archiving promises reading forks subtasks spending attempts
    kept index finished space life forward`,
  'shards/stored':
    'resharding payloads archive replication mailboxes marks dead-letters journal mailbox-queue',
  'shards/live': 'history agents routing control directory',
  'shards/base': 'links runtime telemetry memory queues',
  lib: `client telemetry config security mesh dead-letter queues wire mailbox topics write-at-once flush aead libc large-map
    repeating errors error-codes`,
  'lib/client': `index browser supervised types connect naming tracing agent draining flushing last-value session
    tasks quotas mailboxes requests receiving payloads sending connection transport
    deferred options open-telemetry mailbox-options message-options events message exact-json payload text-body signing encryption
    masking providers aborting checks clock disposing`,
  discovery: 'mesh node admission options network link directory schemas',
};

const WITHOUT_CIRCLES = [
  'lib/client',
  'shards/serving/cluster',
  'shards/stored/replication',
  'shards/live/routing',
  'shards/tasks',
];
/** The most files outside test/ that may lie in circles of imports. Types count too. */
const MAX_IN_CIRCLES = 60;

const IMPORT =
  /(?:^|\n)\s*(?:import|export)\b[^'"`;]*?from\s*['"]([^'"]+)['"]|import\(\s*['"]([^'"]+)['"]|(?:^|\n)\s*import\s*['"]([^'"]+)['"]/g;

function importsOf(source: string): string[] {
  return [...source.matchAll(IMPORT)].map((match) => match[1] ?? match[2] ?? match[3]);
}

/** What loading the module loads at once: not what it imports for types only, nor with `import()`. */
function loadedBy(source: string): string[] {
  return importsOf(source.replace(/(?:^|\n)\s*(?:import|export) type\b[^;]*;|\bimport\([^)]*\)/g, ''));
}

function isOfDoors(name: string): boolean {
  return /ops\/doors\/|@(modelcontextprotocol|agentclientprotocol|a2a-js)\//.test(name);
}

function sources(folder: string): string[] {
  let entries: string[];
  try {
    entries = readdirSync(join(ROOT, folder), { recursive: true, encoding: 'utf8' });
  } catch {
    return [];
  }
  return entries.filter((file) => /\.tsx?$/.test(file)).map((file) => join(folder, file));
}

function importsOfFile(file: string): string[] {
  return importsOf(readFileSync(join(ROOT, file), 'utf8'));
}

/** The file of the checkout that a relative import in `file` names. */
function target(file: string, specifier: string): string {
  const name = relative(ROOT, resolve(ROOT, dirname(file), specifier)).replace(/\.[jt]s$/, '');
  // A module that the build writes has only a declaration.
  return existsSync(join(ROOT, `${name}.d.ts`)) ? `${name}.d.ts` : `${name}.ts`;
}

function filesImportedBy(file: string): string[] {
  return importsOfFile(file)
    .filter((name) => name.startsWith('.'))
    .map((name) => target(file, name));
}

/** From `entry` on: every file of the checkout, and whatever is imported from elsewhere. */
function reached(
  entry: string,
  imports: (source: string) => string[],
): { files: Set<string>; packages: Set<string> } {
  const files = new Set<string>();
  const packages = new Set<string>();
  const visit = (file: string): void => {
    if (files.has(file)) return;
    files.add(file);
    for (const specifier of imports(readFileSync(join(ROOT, file), 'utf8'))) {
      if (specifier.startsWith('.')) visit(target(file, specifier));
      // The `imports` of package.json map `#ws` to `ws`.
      else packages.add(specifier.replace(/^#/, ''));
    }
  };
  visit(entry);
  return { files, packages };
}

/** Each circle of imports that a walk from `files` meets, as its path. Types count too. */
function circlesAmong(files: readonly string[], importedBy: (file: string) => string[]): string[] {
  const circles: string[] = [];
  const unvisited = new Set(files);
  const visit = (file: string, path: readonly string[]): void => {
    if (path.includes(file)) circles.push([...path.slice(path.indexOf(file)), file].join(' → '));
    else if (unvisited.delete(file)) for (const next of importedBy(file)) visit(next, [...path, file]);
  };
  for (const file of files) visit(file, []);
  return circles;
}

/** The files from which a chain of imports leads back to the file itself. */
function inCircles(files: readonly string[], importedBy: (file: string) => string[]): string[] {
  const imports = new Map(files.map((file) => [file, importedBy(file)]));
  return files.filter((file) => {
    const found = new Set(imports.get(file));
    for (const next of found) for (const further of imports.get(next) ?? []) found.add(further);
    return found.has(file);
  });
}

describe('import arrows', () => {
  it('finds every form of import', () => {
    const source = `import a from 'one';\nimport {\n  b,\n} from "two";\nexport * from './three.js';\nimport './four.js';\nawait import('five');\nimport type { X } from 'six';`;
    assert.deepEqual(importsOf(source).sort(), ['./four.js', './three.js', 'five', 'one', 'six', 'two']);
    assert.deepEqual(loadedBy(source).sort(), ['./four.js', './three.js', 'one', 'two']);
  });

  for (const [folder, allowed] of Object.entries(ARROWS)) {
    it(`${folder}/ imports from ${['itself', ...allowed].join(', ')} only`, () => {
      const wrong: string[] = [];
      for (const file of sources(folder)) {
        for (const specifier of importsOfFile(file)) {
          if (!specifier.startsWith('.')) continue;
          const top = target(file, specifier).split('/')[0];
          if (top !== folder && !allowed.includes(top)) wrong.push(`${file} → ${specifier}`);
        }
      }
      assert.deepEqual(wrong, []);
    });
  }

  for (const [folder, text] of Object.entries(ROOMS)) {
    it(`the rooms of ${folder}/ import only rooms below them`, () => {
      const rooms = text.split(/\s+/);
      const floorOf = (file: string) =>
        rooms.indexOf(relative(folder, file).split('/')[0].replace(/\.ts$/, ''));
      const wrong: string[] = [];
      for (const file of sources(folder)) {
        if (floorOf(file) < 0) wrong.push(`${file} lies in no room`);
        for (const specifier of importsOfFile(file).filter((name) => name.startsWith('.'))) {
          const imported = target(file, specifier);
          if (imported.startsWith(`${folder}/`) && floorOf(imported) < floorOf(file))
            wrong.push(`${file} → ${imported}`);
        }
      }
      assert.deepEqual(wrong, []);
    });
  }

  it('finds a circle, and takes two ways to one file for none', () => {
    const imports: Record<string, string[]> = { a: ['b', 'c'], b: ['c'], c: ['d'], d: ['e'], e: ['d'] };
    assert.deepEqual(
      circlesAmong(Object.keys(imports), (file) => imports[file]),
      ['d → e → d'],
    );
    assert.deepEqual(
      inCircles(Object.keys(imports), (file) => imports[file]),
      ['d', 'e'],
    );
  });

  for (const folder of WITHOUT_CIRCLES) {
    it(`no files of ${folder}/ form a circle`, () => {
      assert.ok(sources(folder).length > 0);
      assert.deepEqual(circlesAmong(sources(folder), filesImportedBy), []);
    });
  }

  it(`at most ${MAX_IN_CIRCLES} source files lie in circles`, () => {
    const folders = Object.keys(ARROWS).filter((folder) => folder !== 'test');
    const files = inCircles(folders.flatMap(sources), filesImportedBy);
    assert.ok(
      files.length <= MAX_IN_CIRCLES,
      `${files.length} files lie in circles. Let one of them declare the members that it needs, and not import the class that has them:\n${files.join('\n')}`,
    );
  });

  it('the browser entry reaches no Node built-in, and of npm nothing', () => {
    const { files, packages } = reached('lib/client/browser.ts', importsOf);
    assert.deepEqual([...packages], []);
    assert.ok(files.size > 5);
  });

  it("users' entry loads neither koffi nor lmdb nor libp2p", () => {
    const { packages } = reached('lib/client/index.ts', importsOf);
    for (const heavy of packages) assert.ok(!/koffi|lmdb|libp2p|multiformats/.test(heavy), heavy);
  });

  it('libp2p is named in discovery/ alone, and of that only by what starts a mesh: the directory and the links are pure', () => {
    const isLibp2p = (name: string) => /libp2p|multiformats/.test(name);
    const named = Object.keys(ARROWS)
      .flatMap(sources)
      // Its own tests hand it what libp2p would.
      .filter((file) => !/^test\/\w+\/discovery\//.test(file))
      .filter((file) => importsOfFile(file).some(isLibp2p));
    assert.ok(named.length > 0);
    assert.deepEqual([...new Set(named.map((file) => file.split('/')[0]))], ['discovery']);
    for (const entry of [
      'discovery/directory/replica.ts',
      'discovery/link/links.ts',
      'discovery/network/dialer.ts',
    ])
      assert.deepEqual([...reached(entry, loadedBy).packages].filter(isLibp2p), [], entry);
  });

  it('a shard starts with few packages: none for the configuration, for tokens that nobody asks for, for metrics', () => {
    const { packages } = reached('shards/engine.ts', loadedBy);
    const fromNpm = [...packages].filter((name) => !name.startsWith('node:')).sort();
    assert.deepEqual(fromNpm, ['avsc', 'damerau-levenshtein', 'hashring', 'pino', 'ws']);
  });

  it('the command line begins with the parser and its suggestions alone: what a command needs is loaded for it', () => {
    const { packages } = reached('ops/cli/bundle-entry.ts', loadedBy);
    assert.deepEqual(
      [...packages].filter((name) => !name.startsWith('node:')),
      ['commander', 'damerau-levenshtein'],
    );
  });

  it('a broker and the other commands reach nothing of the doors, not even on demand', () => {
    const doors = ['attach', 'bridge', 'mcp'].map((name) => `ops/cli/${name}.ts`);
    const texts = sources('ops/cli')
      .filter((file) => doors.includes(file))
      .map((file) => readFileSync(join(ROOT, file), 'utf8'));
    // A door's own command loads it when it runs.
    const imports = (source: string): string[] =>
      texts.includes(source) ? loadedBy(source) : importsOf(source.replace(/^import type\b[^;]*;/gm, ''));
    for (const entry of ['ops/cli/bundle-entry.ts', 'ops/shard.ts', 'ops/first-shard.ts', 'ops/routes.ts']) {
      const { files, packages } = reached(entry, imports);
      assert.deepEqual([...files, ...packages].filter(isOfDoors), [], entry);
    }
  });

  it('the bundles keep the doors in chunks that no program loads at its start', () => {
    const doorsIn = (chunk: string): string[] =>
      (JSON.parse(readFileSync(`${chunk}.map`, 'utf8')).sources as string[]).filter(isOfDoors);
    for (const program of ['cli', 'shard', 'first-shard']) {
      const folder = join(ROOT, 'dist/programs', program);
      const loaded = new Set(['main.js']);
      for (const chunk of loaded)
        for (const [, name] of readFileSync(join(folder, chunk), 'utf8').matchAll(
          /(?:from|import)\s*"\.\/(.+?)"/g,
        ))
          loaded.add(name);
      assert.deepEqual(
        [...loaded].flatMap((chunk) => doorsIn(join(folder, chunk))),
        [],
        program,
      );
      const chunks = readdirSync(folder).filter((file) => file.endsWith('.js'));
      assert.equal(
        chunks.some((chunk) => doorsIn(join(folder, chunk)).length > 0),
        program === 'cli',
      );
    }
  });
});
