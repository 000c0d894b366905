import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { performance } from 'node:perf_hooks';
import { FileWatcher } from '../../../../lib/config/file-watcher.js';
import { RIGHTS_FORMAT, readRightsFile } from '../../../../lib/config/rights-format.js';
import { parseRightsText } from '../../../../lib/config/rights-text.js';
import type { RightsFile } from '../../../../lib/security/rights-file.js';
import { tempDir } from '../../../support/temp-dir.js';

const TEXT = "# The crew\nagents:\n  'köch-*':\n    publish: ['küche.**', '!küche.kasse']\n  guest:\n";

describe('the rights file', () => {
  let path: string;

  beforeEach(() => {
    path = join(tempDir('rights'), 'rights.yaml');
  });

  function read(contents: string | Buffer): Promise<RightsFile> {
    writeFileSync(path, contents);
    return readRightsFile(path);
  }

  it('reads the same as Windows saves it, and as JSON', async () => {
    const expected = await read(TEXT);
    assert.deepEqual(
      expected.agents.map(([key, { publish }]) => [key, publish]),
      [
        ['köch-*', ['küche.**', '!küche.kasse']],
        ['guest', undefined],
      ],
    );
    const windows = `\uFEFF${TEXT.replaceAll('\n', '\r\n')}`;
    const json = JSON.stringify({ agents: Object.fromEntries(expected.agents) }, null, '\t');
    const utf16 = Buffer.from(windows, 'utf16le');
    for (const contents of [windows, utf16, Buffer.from(utf16).swap16(), json])
      assert.deepEqual(await read(contents), expected);
  });

  it('is refused with the place of its mistake', async () => {
    const mistakes: [string, RegExp][] = [
      ['agents:\n  a:\n    publish:\n      - !secret.** x\n', /line 4 is not valid YAML.*in quotes/],
      ['agents:\n  *: {}\n', /line 2 is not valid YAML.*in quotes/],
      ['agents:\n  a: {}\n  a: {}\n', /line 3 is not valid YAML.*merge the two entries/],
      ['agents:\n\ta: {}\n', /line 2 is not valid YAML.*indent with spaces/],
      ['agents:\na: x\n  b: {}\n', /line 2 is not valid YAML.*indentation/],
      ['agents:\n  ‘red-*’: {}\n', /line 2 .* curly quotes/],
      ["agents:\n  a:\n    publish: ['a.*', “!a.pay”]\n", /line 3 .* curly quotes/],
      ['agents:\n  a: { publish: [a..b] }\n', /agents\.a\.publish has the invalid pattern "a\.\.b"/],
      ["agents:\n  '!a': {}\n", /a key cannot deny/],
      ["types:\n  'a*': {}\n", /types has the invalid key "a\*"/],
      ['agent: {}\n', /unknown field "agent"/],
      ['agents: [a]\n', /agents must be a mapping/],
      ['# nothing\n', /the file is empty/],
      ['# Two teams\nagents:\n', /ends after "agents:", as if it were cut off/],
      ["agents:\n  a:\n    publish:\n      - '**'\n      - ! secret.**\n", /line 5 .*start of a tag/],
      ['agents: !!omap\n  - a: {}\n', /start of a tag/],
      ['agents: !!set\n  ? a\n', /start of a tag/],
      ['{"agents": {"a": {}},\n"agents": {}}', /line 2 .*merge the two entries/],
      ["agents:\n  7: {}\n  '7': {}\n", /line 3 .*merge the two entries/],
      ['agents:\n  [a, b]: {}\n', /line 2 .*a key is not text/],
      ['agents:\n  <<: {}\n', /line 2 .*merge keys/],
      ['agents: {}\n---\nagents:\n  a: {}\n', /line 2 .*second document/],
      ['agents:\n  guest\u200b: {}\n', /line 2 .*invisible character/],
      ['agents:\n  a: { groups: [007] }\n', /groups must be a list/],
      ['agents:\n  a: { admin: no }\n', /admin must be true/],
    ];
    for (const [text, message] of mistakes) assert.throws(() => parseRightsText(text), { message }, text);
    await assert.rejects(read(Buffer.from(TEXT, 'latin1')), {
      code: 'BAD_CONFIG',
      message: /line 3 .*as UTF-8/,
    });
    assert.throws(() => parseRightsText(Buffer.from(TEXT, 'utf16le').toString()), /as UTF-8/);
    await assert.rejects(readRightsFile(`${path}.missing`), { code: 'BAD_CONFIG', message: /no such file/ });
  });

  it('may have an empty section, if its end shows that it is whole', () => {
    for (const text of ['agents:\n  # worker-*: {}\n', 'agents: {}\ntypes:\n'])
      assert.deepEqual(parseRightsText(text).agents, []);
  });

  it('keeps names that look like numbers or booleans as they were written', () => {
    const names = ['007', '1e3', '0x1F', 'True', 'null', '~', '12345678901234567890'];
    const { agents } = parseRightsText(`# crew\ragents:\r${names.map((name) => `  ${name}: {}\r`).join('')}`);
    assert.deepEqual(
      agents.map(([key]) => key),
      names,
    );
  });

  it('is parsed while the event loop goes on', async () => {
    const entries = Array.from({ length: 4000 }, (_, i) => `  agent-${i}: { publish: [a] }\n`);
    const before = performance.eventLoopUtilization();
    await assert.rejects(read(`agents:\n${entries.join('')}`), /more than 2000 entries/);
    assert.ok(performance.eventLoopUtilization(before).utilization < 0.9);
  });

  it('is adopted once it has stopped changing, and a mistake is logged once and keeps the old rights (long)', async () => {
    const adopted: string[] = [];
    const errors: string[] = [];
    const log = { info: () => {}, error: (_: object, message: string) => void errors.push(message) };
    const watcher = new FileWatcher(path, RIGHTS_FORMAT, log, ({ agents }) =>
      adopted.push(agents.map(([key]) => key).join()),
    );
    const check = async (times: number, text?: string): Promise<void> => {
      if (text !== undefined) writeFileSync(path, text);
      for (let i = 0; i < times; i++) await watcher.check();
    };
    writeFileSync(path, 'agents: { a: {} }');
    await watcher.start();
    watcher.stop();
    await check(1, 'agents: { half: {} }');
    await check(3, 'agents: { b: {} }');
    await check(4, 'agents: { c: [');
    await check(4, '');
    rmSync(path);
    await check(4);
    assert.deepEqual(adopted, ['a', 'b']);
    assert.equal(errors.length, 3);
    for (const error of errors) assert.match(error, /the old rights stay in force$/);
    await check(2, 'agents: { d: {} }');
    assert.deepEqual(adopted, ['a', 'b', 'd']);
  });
});
