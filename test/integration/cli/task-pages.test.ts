/** `flowbus task ls` and `rm` against a server that gives prepared answers. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as pause } from 'node:timers/promises';
import { Output } from '../../../ops/cli/output.js';
import { runCli } from '../../../ops/cli/program.js';
import { until } from '../../support/until.js';
import { Command } from './run.js';

describe('the pages of flowbus task', () => {
  let url: string;
  let answers: object[];
  let requests: string[];
  const server = createServer((req, res) => {
    requests.push(req.url!);
    const answer = answers.shift()!;
    res.writeHead('code' in answer ? 400 : 200, { 'content-type': 'application/json', connection: 'close' });
    res.end(JSON.stringify(answer));
  });
  const pages = [
    { tasks: [{ address: 'a', createdAt: 1 }], deleted: 2, kept: 1, cursor: 'next', missing: ['node-b'] },
    {
      tasks: [{ address: 'a', createdAt: 2, superseded: true }],
      deleted: 3,
      kept: 0,
      cursor: null,
      missing: [],
    },
  ];

  async function run(line: string, exit: number, prepared: object[] = pages): Promise<Command> {
    [answers, requests] = [[...prepared], []];
    const command = new Command(['task', ...line.split(' ')], url);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  before(async () => {
    await once(server.listen(0, '127.0.0.1'), 'listening');
    url = `ws://127.0.0.1:${(server.address() as AddressInfo).port}`;
  });
  after(() => server.close());

  it('fails a list and a deletion if a node was missing', async () => {
    await run('ls --json', 0, pages.slice(1));
    await run('ls --json', 1);
    assert.equal(requests[0], '/v1/tasks?limit=100');
    const { lines, err } = await run('ls --all --json', 1);
    const names = lines.map((line) => JSON.parse(line)).map(({ address, exact }) => `${address} ${exact}`);
    assert.deepEqual([names, JSON.parse(err).missing], [['a 1.a', '2.a 2.a'], ['node-b']]);
    assert.equal((await run('rm --all --json --yes', 1)).out, '{"event":"deleted","deleted":5,"kept":1}\n');
    assert.equal(requests[1], '/v1/tasks?all=true&cursor=next');
  });

  it('reads the next page only when the reader has taken the last', async () => {
    [answers, requests] = [[...pages], []];
    let take: (() => void) | undefined;
    const out = { writableLength: 1, write: (_text: string, written?: () => void) => (take ??= written) };
    const exit = runCli(['--url', url, 'task', 'ls', '--all', '--json'], new Output(out, out, {}));
    await until('the first page', () => take !== undefined);
    await pause(20);
    assert.equal(requests.length, 1);
    out.writableLength = 0;
    take!();
    await exit;
    assert.equal(requests.length, 2);
  });
});
