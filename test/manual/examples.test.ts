/**
 * Runs every file of docs/examples/ against one broker. An example must exit with 0 and print the text of the
 * `.out` file beside it, where `…` matches any text.
 *
 * A page quotes an example with a line that is only a link to the file, followed by a code block. The block must
 * equal the file.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readdirSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { dirname, extname, join } from 'node:path';
import { WebSocketServer } from 'ws';
import type { Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { assertOutput, ROOT, read, UserProject } from './project.js';

const INTERPRETERS: Record<string, string> = { '.js': 'node', '.sh': 'sh -e', '.py': 'python3' };
const QUOTE = /^\[.*\]\(((?:docs\/|\.\.\/)?examples\/[^)]+)\):?\n+```\w*\n([\s\S]*?)^```$/gm;

const filesOf = (folder: string) => readdirSync(join(ROOT, folder)).map((name) => `${folder}/${name}`);
const EXAMPLES = filesOf('docs/examples').filter((path) => extname(path) in INTERPRETERS);
/** This example waits for a person, so it has tests of its own. */
const APPROVAL = 'docs/examples/approval.js';
/** This example never ends. test/chaos/events.test.ts runs it. */
const WEBHOOK = 'docs/examples/webhook.js';
const PAGES = [
  'README.md',
  ...['docs', 'docs/guides'].flatMap(filesOf).filter((path) => path.endsWith('.md')),
];

/** Returns the program that an example needs and this machine lacks, if there is one. */
function missingProgram(example: string): string | undefined {
  const needed = [];
  if (example.endsWith('.py')) needed.push('python3');
  if (example.endsWith('.sh') && /\bcurl /.test(read(example))) needed.push('curl');
  return needed.find((program) => spawnSync(program, ['--version']).status !== 0);
}

describe('the examples of the manual', function () {
  this.timeout(60_000);
  let project: UserProject;

  before(async () => {
    project = new UserProject();
    // The short resume window lets a killed agent go offline sooner.
    await project.startBroker(
      "--shards 4 --min-shards 4 --data-dir data --history 'orders.**' --resume-window 500ms",
    );
  });

  after(() => project.remove());

  async function check(example: string): Promise<void> {
    const run = project.type(`${INTERPRETERS[extname(example)]} "${join(ROOT, example)}"`);
    assert.equal(await run.exit(), 0, run.out + run.err);
    assertOutput(example, run.out);
  }

  for (const example of EXAMPLES.filter((path) => path !== APPROVAL && path !== WEBHOOK)) {
    it(`${example} prints its expected output`, async function () {
      const missing = missingProgram(example);
      if (missing !== undefined) {
        this.test!.title += ` (skipped: ${missing} is not installed)`;
        this.skip();
      }
      await check(example);
    });
  }

  it('docs/examples/json-protocol.py runs a job once that is delivered twice', async function () {
    const example = 'docs/examples/json-protocol.py';
    if (missingProgram(example) !== undefined) this.skip();
    const job = { op: 'message', topic: 'py.jobs.ocr', data: { page: 7 }, attempt: 1, mailbox: 1, offset: 1 };
    const server = new WebSocketServer({ host: '127.0.0.1', port: 0 }).on('connection', (socket) => {
      for (const event of [job, job, { op: 'ack' }]) socket.send(JSON.stringify(event));
    });
    try {
      await once(server, 'listening');
      const FLOWBUS_URL = `ws://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const run = project.type(`python3 "${join(ROOT, example)}"`, { FLOWBUS_URL });
      assert.equal(await run.exit(), 0, run.err);
      assertOutput(example, run.out);
    } finally {
      server.close();
    }
  });

  /** Starts the example, and resolves when it has printed the command that approves its plan. */
  async function askPerson(): Promise<{ run: Run; command: string }> {
    const run = project.type(`node "${join(ROOT, APPROVAL)}"`);
    const printed = () => /npx flowbus .* yes$/m.exec(run.out)?.[0];
    await run.until('question', () => printed() !== undefined);
    return { run, command: printed()! };
  }

  it(`${APPROVAL} runs its plan when a person types the command that it prints`, async () => {
    const { run, command } = await askPerson();
    assert.equal(await project.type(command).exit(), 0);
    assert.equal(await run.exit(), 0, run.err);
    assertOutput(APPROVAL, run.out);
  });

  it(`${APPROVAL} changes nothing when the person says no`, async () => {
    const { run, command } = await askPerson();
    assert.equal(await project.type(command.replace(/yes$/, 'no')).exit(), 0);
    assert.equal(await run.exit(), 0, run.err);
    assert.equal(run.lines.at(-1), 'Nothing was changed.');
  });

  it(`${APPROVAL} cancels its task at Ctrl-C`, async () => {
    const { run } = await askPerson();
    run.child.kill('SIGINT');
    assert.equal(await run.exit(), 0, run.err);
    assert.match(run.lines.at(-1)!, /was cancelled/);
  });
});

describe('the script that approves the calls of a coding agent', () => {
  /** `exec` keeps the id of the process, which is the number to type. */
  const answerTo = (typed: string): string =>
    spawnSync(
      'sh',
      ['-c', `printf "${typed}" > typed; exec sh "$0" typed`, join(ROOT, 'docs/examples/attach/approve.sh')],
      {
        cwd: tempDir('approve'),
        encoding: 'utf8',
      },
    ).stdout;

  it('says yes only to its own number', () => {
    assert.equal(answerTo('0\n$$\n'), 'yes\n');
    assert.equal(answerTo('0\nyes\nno\n'), 'no\n');
  });
});

describe('the pages of the manual', () => {
  it('quote examples exactly as their files have them', () => {
    for (const page of PAGES) {
      for (const [, link, block] of read(page).matchAll(QUOTE)) {
        assert.equal(block, read(join(dirname(page), link)), `${page} differs from ${link}`);
      }
    }
  });

  it('name only existing tests as proof of the guarantees', () => {
    const proofs = [...read('test/README.md').matchAll(/`([\w/-]+\.test\.ts)`/g)].map(([, path]) => path);
    assert.ok(proofs.length > 0);
    const missing = proofs.filter((path) => !existsSync(join(ROOT, 'test', path)));
    assert.deepEqual(missing, []);
  });
});
