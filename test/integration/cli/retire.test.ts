/** `flowbus cluster retire` against a node whose mailboxes never move. */
import assert from 'node:assert/strict';
import { TestApi } from '../../unit/shards/serving/connections/http/test-api.js';
import { Command, Run } from './run.js';

const traffic = { roundTrip: null, agents: 0, bytesIn: 0, bytesOut: 0 };
const old = {
  node: 'old',
  state: 'alive',
  since: 0,
  incarnation: 1,
  addresses: ['x:1'],
  ...traffic,
} as const;

describe('flowbus cluster', function () {
  this.timeout(60_000);
  let server: TestApi;
  let cluster: ReturnType<TestApi['joinCluster']>;

  beforeEach(async () => {
    server = await TestApi.open();
    cluster = server.joinCluster();
  });
  afterEach(() => server.close());

  it('cancels a retirement at Ctrl-C', async () => {
    const run = new Run(['cluster', 'retire', '--url', server.url('/')]);
    await run.until('progress', () => run.err.includes('3 mailboxes left'));
    assert.ok(cluster.retiring);
    run.child.kill('SIGINT');
    assert.equal(await run.exit(), 130, run.err);
    assert.match(run.out, /^bus-1 is not retiring/);
    assert.ok(!cluster.retiring);
  });

  it('does not restart a retirement that --cancel has ended', async () => {
    const waiting = new Command(['cluster', 'retire'], server.url('/'));
    await waiting.until('progress', () => waiting.err.includes('3 mailboxes left'));
    const cancel = new Command(['cluster', 'retire', '--cancel', '--json'], server.url('/'));
    assert.deepEqual(
      [await cancel.exit(), cancel.lines],
      [0, ['{"event":"cancelled","node":"bus-1","left":3}']],
    );
    assert.equal(await waiting.exit(), 1);
    assert.match(waiting.err, /RETIRE_CANCELLED/);
    assert.ok(!cluster.retiring);
  });

  it('names the retiring node when a load balancer returns another node’s answer', async () => {
    const run = new Command(['cluster', 'retire'], server.url('/'));
    await run.until('progress', () => run.err.includes('3 mailboxes left on bus-1'));
    cluster.node = 'bus-2';
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /bus-1 is retiring, but now bus-2 answers .*SEVERAL_NODES/);
  });

  it('says that a retirement waits for finished tasks (long)', async () => {
    cluster.nodes = [{ ...old, node: 'bus-1', archiveUncopied: 2 }];
    const run = new Command(['cluster', 'retire'], server.url('/'));
    await run.until('the reason', () =>
      run.err.includes('bus-1 is copying the finished tasks of 2 mailboxes'),
    );
    cluster.retiring = false;
    await run.exit();
  });

  it('shows versions, missing and partial copies, and retirements', async () => {
    const status = { version: '1.2.3', replicas: 2, retiring: false, mailboxes: 5, copies: 0, uncopied: 0 };
    cluster.nodes = [
      { ...old, ...status, node: 'a' },
      { ...old, ...status, node: 'b', retiring: true, uncopied: 2 },
      old,
      { ...old, ...status, node: 'c', archiveUncopied: 3 },
    ];
    const list = new Command(['cluster'], server.url('/'));
    assert.equal(await list.exit(), 0, list.err);
    assert.match(list.lines[1], /^a +alive .* 1\.2\.3 +5 +ok +x:1$/);
    assert.match(list.lines[2], /^b +retiring .* 1\.2\.3 +5 +2 missing +x:1$/);
    assert.match(list.lines[3], /^old +alive .* unknown +- +- +x:1$/);
    assert.match(list.lines[4], /^c +alive .* 5 +3 partial +x:1$/);
    assert.match(list.err, /c has not yet copied the finished tasks of 3 mailboxes/);
  });
});
