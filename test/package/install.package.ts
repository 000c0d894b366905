/** The packed package in a user's project, with each way to load the SDK. */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Client } from '@modelcontextprotocol/client';
import { StdioClientTransport } from '@modelcontextprotocol/client/stdio';
import type { Member } from '../integration/member.js';
import { assertLoadsLittle } from '../support/loading.js';
import { EXCHANGE, EXCHANGED, Project, program, ROOT } from './project.js';

const TOOLS = [
  'jest@30',
  'jest-environment-jsdom@30',
  'jest-environment-jsdom29@npm:jest-environment-jsdom@29',
  'oldest-typescript@npm:typescript@5.4',
  '@types/node@20',
];
const ESBUILD = join(ROOT, 'node_modules/.bin/esbuild');
const OLDEST_TSC = 'node_modules/oldest-typescript/bin/tsc';
const NEWEST_TSC = join(ROOT, 'node_modules/@typescript/native/bin/tsc');

const BOTH = `import * as imported from 'flowbus';
import required from './required.cjs';`;

const TYPED = `
import { type Agent, connect, FlowbusError } from 'flowbus';
import { connect as connectInBrowser } from 'flowbus/browser';
import { startBroker } from 'flowbus/testing';
export const urlOfBroker = () => startBroker({ shards: 2 }).then(({ url }): string => url);
export const loop = (agent: Agent) => agent.subscribe('a').then((all) => all[Symbol.asyncIterator]());
export const ends = (agent: Agent) => agent[Symbol.asyncDispose]();
export const ways: ((url: string) => Promise<Agent>)[] = [connect, connectInBrowser];
export const codeOf = (error: unknown) => error instanceof FlowbusError && error.code;
export const listen = (agent: Agent) => agent.subscribe('a', (msg) => msg.signal.aborted);
// @ts-expect-error
connect('ws://host', { agentId: 7 });
`;

describe('the package', function () {
  this.timeout(240_000);
  let project: Project;
  let broker: Member;

  before(async () => {
    project = new Project();
    const filename = project.run('npm', 'pack', '--silent', '--ignore-scripts', ROOT).trim();
    project.install('--ignore-scripts', `./${filename}`, ...TOOLS);
    broker = await project.startBroker(undefined, ['--mesh-port', '0']);
    project.write('main.mjs', program("import * as sdk from 'flowbus';"));
    project.write('main.cjs', program("const sdk = require('flowbus');"));
    project.write('required.cjs', "module.exports = { ...require('flowbus') };");
    project.write(
      'mixed.mjs',
      program(`${BOTH}\nconst sdk = { connect: required.connect, FlowbusError: imported.FlowbusError };`),
    );
    project.write('same.mjs', `${BOTH}\nconsole.log(imported.Agent === required.Agent);`);
  });
  after(() => project.remove());

  it('installs without scripts, starts a broker and connects to it from an empty project', () => {
    assert.match(project.run('npx', '--no-install', 'flowbus', '--version'), /^\d+\.\d+\.\d+/);
    assert.ok(broker.address, 'other nodes can join it');
    project.assertExchanges('main.mjs', broker.url);
  });

  it('leaves out the demo, which only a checkout can start', () => {
    const installed = readdirSync(join(project.path, 'node_modules/flowbus/dist/ops'));
    assert.ok(installed.includes('cli'));
    assert.ok(!installed.includes('demo'));
  });

  it('lists the tools of flowbus mcp, whose library is no dependency', async () => {
    const client = new Client({ name: 'test', version: '1' });
    const command = join(project.path, 'node_modules/.bin/flowbus');
    await client.connect(
      new StdioClientTransport({ command, args: ['mcp', '--url', broker.url], cwd: project.path }),
    );
    const { tools } = await client.listTools().finally(() => client.close());
    assert.ok(tools.some(({ name }) => name === 'give_task'));
  });

  it('serves the dashboard, with its libraries and their licences inside', async () => {
    const page = await (await fetch(broker.url.replace('ws', 'http'))).text();
    const licences = ['/*! preact\nThe MIT', '/*! uplot\nThe MIT', '/*! @tanstack/table-core\nMIT'];
    for (const text of ['Give its work to others', ...licences]) assert.ok(page.includes(text), text);
  });

  it('holds each source map that a file names, with its sources, and the schemas', () => {
    const folder = join(project.path, 'node_modules/flowbus');
    assert.ok(existsSync(join(folder, 'lib/wire/schemas/hello.avsc')));
    for (const file of readdirSync(join(folder, 'dist'), { recursive: true, encoding: 'utf8' })) {
      if (!/\.(js|m?ts|map)$/.test(file)) continue;
      const path = join(folder, 'dist', file);
      const text = readFileSync(path, 'utf8');
      if (file.endsWith('.map')) {
        const { sources, sourcesContent } = JSON.parse(text) as Record<string, string[] | undefined>;
        assert.equal(sourcesContent?.length, sources!.length, file);
      } else {
        const [, map] = /^\/\/# sourceMappingURL=(.*)/m.exec(text) ?? [];
        assert.ok(map === undefined || existsSync(join(path, '..', map)), file);
      }
    }
  });

  it('gives `require` and `import` the same classes', () => {
    project.assertExchanges('main.cjs', broker.url);
    assert.equal(project.run(process.execPath, 'same.mjs'), 'true\n');
  });

  it('loads the SDK from a few files', () => assertLoadsLittle(project.path, 'flowbus'));

  it('starts a test broker in an ES module, which TypeScript has compiled with `await using`', () => {
    const code = `import { connect } from 'flowbus';
      import { startBroker } from 'flowbus/testing';
      await using broker = await startBroker();
      await using agent = await connect(broker.url);
      await using work = await agent.work('echo', (task) => task.text());
      console.log((await (await agent.task({ capability: 'echo' }, 'hi')).result()).text());`;
    project.write('using.mts', code);
    const flags = '--module node16 --target es2022 --lib es2022,esnext.disposable --types node --strict';
    project.run(process.execPath, OLDEST_TSC, ...flags.split(' '), 'using.mts');
    assert.equal(project.run(process.execPath, 'using.mjs'), 'hi\n');
  });

  it('has a CommonJS build for a Node that cannot require ES modules, with errors that `import` recognises', () => {
    project.assertExchanges('--no-experimental-require-module', 'mixed.mjs', broker.url);
  });

  for (const format of ['cjs', 'esm'] as const) {
    it(`works in a bundle of the format ${format}, far from node_modules`, async () => {
      const elsewhere = new Project();
      const bundle = (entry: string, ...flags: string[]): string => {
        const outfile = join(elsewhere.path, format === 'cjs' ? 'out.cjs' : 'out.mjs');
        project.run(
          ESBUILD,
          entry,
          '--bundle',
          '--platform=node',
          `--format=${format}`,
          `--outfile=${outfile}`,
          ...flags,
        );
        return outfile;
      };
      try {
        elsewhere.assertExchanges(bundle('main.mjs'), broker.url);
        elsewhere.assertExchanges(bundle('main.cjs', '--minify'), broker.url);
        assert.equal(elsewhere.run(process.execPath, bundle('same.mjs')), 'true\n');
      } finally {
        await elsewhere.remove();
      }
    });
  }

  it("works in jest's environments node and jsdom, without configuration", () => {
    const cases = [
      ['flowbus', '@jest-environment node'],
      ['flowbus', '@jest-environment jsdom'],
      ['flowbus', '@jest-environment jsdom29'],
      ['flowbus/browser', '@jest-environment jsdom'],
      [
        'flowbus',
        '@jest-environment jsdom\n * @jest-environment-options {"customExportConditions": ["node"]}',
      ],
    ];
    for (const [i, [entry, pragma]] of cases.entries()) {
      const result = `exchange(require('${entry}'), '${broker.url}')`;
      const test = `test('exchanges', () => expect(${result}).resolves.toEqual(${JSON.stringify(EXCHANGED)}), 60000);`;
      project.write(`case-${i}.test.js`, `/**\n * ${pragma}\n */\n${EXCHANGE}\n${test}`);
    }
    const started = `const broker = await require('flowbus/testing').startBroker();
      await (await require('flowbus').connect(broker.url)).close();
      await broker.stop();`;
    project.write('own-broker.test.js', `test('starts a broker', async () => { ${started} }, 60000);`);
    const report = project.run(
      'node_modules/.bin/jest',
      '--runInBand',
      '--json',
      '--cacheDirectory',
      'cache',
    );
    assert.equal(JSON.parse(report).numPassedTests, cases.length + 1);
  });

  const node16 = { module: 'node16', target: 'es2022' };
  const bundler = { module: 'esnext', moduleResolution: 'bundler', target: 'es2020' };
  for (const [title, tsc, options] of [
    ['5.4: node10, @types/node and the default target', OLDEST_TSC, { module: 'commonjs', types: ['node'] }],
    ['5.4: node16, neither @types/node nor the DOM', OLDEST_TSC, { ...node16, lib: ['es2020'] }],
    ['5.4: bundler, for browsers', OLDEST_TSC, { ...bundler, customConditions: ['browser'] }],
    [
      'of this checkout: node16, @types/node and no DOM',
      NEWEST_TSC,
      { ...node16, lib: ['es2022'], types: ['node'] },
    ],
    ['of this checkout: bundler', NEWEST_TSC, bundler],
  ] as const) {
    it(`has declarations that pass without skipLibCheck in TypeScript ${title}`, () => {
      project.write('typed.cts', TYPED);
      // An agent from a CommonJS file is an agent in an ES module.
      const mixed = "import { ways as theirs } from './typed.cjs';\nways.push(...theirs);";
      project.write('typed.mts', TYPED + mixed);
      const compilerOptions = { strict: true, noEmit: true, types: [], ...options };
      project.write('tsconfig.json', JSON.stringify({ compilerOptions, files: ['typed.cts', 'typed.mts'] }));
      project.run(process.execPath, tsc);
    });
  }
});
