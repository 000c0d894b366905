import assert from 'node:assert/strict';
import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { childrenOf } from '../../bench/accounting.js';
import { restate } from '../../bench/buses/restate.js';
import { formatValue, type Report } from '../../bench/report.js';
import type { Result } from '../../bench/scenario.js';
import { setupOf } from '../../bench/stage.js';
import { precompile } from '../support/precompiled.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MAIN = fileURLToPath(new URL('../../bench/main.js', import.meta.url));
const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const TINY = ['--runs', '1', '--seconds', '0.3', '--warmup', '0.1', '--shards', '2', '--min-shards', '2'];
const BRIEF = ['--runs', '1', '--seconds', '0.1', '--warmup', '0', '--shards', '1'];
const DEADLINE = 60_000;

/** The path of nats-server, or an empty string if it is not installed. */
const NATS_SERVER = spawnSync('sh', ['-c', 'command -v nats-server'], { encoding: 'utf8' }).stdout.trim();

const HAS_REDIS = spawnSync('redis-server', ['--version']).status === 0;
const HAS_RESTATE = existsSync(new URL('../../../.peers', import.meta.url));

function descendantsOf(pid: number): number[] {
  return (childrenOf(pid) ?? []).flatMap((child) => [child, ...descendantsOf(child)]);
}

/** The letter of proc(5): `T` is stopped. A process that has ended reads `Z`. */
function stateOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1)![0];
  } catch {
    return 'Z';
  }
}

describe('the bench', function () {
  this.timeout(90_000);
  let own: string;
  const children: ChildProcess[] = [];

  before(async () => {
    own = tempDir('bench');
    const roles = ['broker', 'publisher', 'subscriber', 'tasker', 'streamer', 'flooder'];
    await precompile('bench/main.js', ...roles.map((name) => `bench/roles/${name}.js`));
  });
  afterEach(() => {
    for (const child of children.splice(0)) child.kill('SIGKILL');
  });

  function start(args: readonly string[], env: Readonly<Record<string, string>> = {}): ChildProcess {
    const child = spawn(process.execPath, [MAIN, ...args], {
      env: { ...process.env, TMPDIR: own, ...env },
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    children.push(child);
    return child;
  }

  async function run(
    args: readonly string[],
    env: Readonly<Record<string, string>> = {},
  ): Promise<{ code: number | null; out: string; err: string }> {
    const child = start(args, env);
    const timer = setTimeout(() => child.kill('SIGTERM'), DEADLINE);
    const text = { out: '', err: '' };
    child.stdout?.setEncoding('utf8').on('data', (part: string) => {
      text.out += part;
    });
    child.stderr?.setEncoding('utf8').on('data', (part: string) => {
      text.err += part;
    });
    const [code] = (await once(child, 'close')) as [number | null];
    clearTimeout(timer);
    return { code, ...text };
  }

  function readReport(file: string): Report {
    return JSON.parse(readFileSync(file, 'utf8')) as Report;
  }

  /** Checks that a result lost nothing, and that each figure was measured exactly once. */
  function checkResult(result: Result, scenario: string, of: string, figures: readonly string[]): void {
    assert.equal(result.scenario, scenario);
    assert.equal(result.case, of);
    assert.deepEqual(
      result.figures.map(({ name }) => name),
      figures,
    );
    for (const { name, runs, median, min, max } of result.figures) {
      assert.equal(runs.length, 1, name);
      assert.deepEqual([median, min, max], [runs[0], runs[0], runs[0]], name);
      if (process.platform === 'linux') assert.ok(Number.isFinite(median), `${name} is ${median}`);
    }
    const { expected, received, lost, repeated } = result.account;
    assert.ok(expected > 0);
    assert.deepEqual({ received, lost, repeated }, { received: expected, lost: 0, repeated: 0 });
  }

  function figure(result: Result, name: string): number {
    const value = result.figures.find((one) => one.name === name)?.median;
    assert.ok(typeof value === 'number', name);
    return value;
  }

  /** The cells of each line of the table of `agents` or `queues`. */
  function cellsOf(out: string): string[][] {
    const [, table] = out.split('\n\n');
    return table
      .split('\n')
      .slice(2)
      .map((line) => line.trim().split(/ {3,}/));
  }

  it('agents: prints a line for each kind of work, and names the peers that are not installed', async () => {
    const file = join(own, 'table.json');
    const rowsOf = async (names: string, json: string): Promise<string[][]> => {
      const args = ['agents', ...BRIEF, '--rows', names, '--streams', '20', '--json', json];
      const { code, out, err } = await run(args, { PATH: own });
      assert.equal(code, 0, err);
      const [head, ...rows] = cellsOf(out);
      assert.deepEqual(head, [
        'work',
        'peer',
        'flowbus',
        'the peer',
        'ratio (lowest–highest)',
        'CPU of flowbus',
        'CPU of the peer',
      ]);
      assert.match(out, /note: nats is skipped: nats-server is not installed; ops\/install-peers/);
      return rows.filter(([first]) => !first.startsWith('note: '));
    };
    // Starting processes takes most of the time, so two halves run at once.
    const halves = await Promise.all([
      rowsOf('bytes-1k,bytes-4k,bytes-16k,json-2k,json-16k', join(own, 'half.json')),
      rowsOf('cold,latency,streams', file),
    ]);
    const rows = halves.flat();
    assert.deepEqual(
      rows.map(([work, peer, ...figures]) => [work, peer, figures.length]),
      [
        ['1 KiB of bytes: rate', 'NATS, Go client', 2],
        ['4 KiB of bytes: rate', 'NATS, Go client', 2],
        ['16 KiB of bytes: rate', 'NATS, Go client', 2],
        ['2 KiB of JSON: rate', 'NATS, nats.js', 2],
        ['request with 2 KiB of JSON: P50', 'NATS, nats.js', 2],
        ['16 KiB of JSON: rate', 'NATS, nats.js', 2],
        ['request with 16 KiB of JSON: P50', 'NATS, nats.js', 2],
        ['64 B from a cold start: rate', 'NATS, Go client', 2],
        ['64 B at 10000/s: P50', 'NATS, nats.js', 2],
        ['64 B at 10000/s: P99', 'NATS, nats.js', 2],
        ['delay of text, 20 tasks at 50 pieces/s: P95', 'live messages on flowbus', 5],
      ],
    );
    for (const [work, , ours] of rows) assert.match(ours, work.endsWith('rate') ? /^\d.*\/s$/ : /^\d.* µs$/);

    const [tasks, live, ratio] = readReport(file).results.slice(-3);
    const figures = ['p95', 'p50', 'p99', 'latenessP99', 'cpuPerDelivery'];
    for (const result of [tasks, live]) {
      checkResult(result, 'agents', 'delay of text, 20 tasks at 50 pieces/s', figures);
      assert.equal(result.account.expected, 100);
    }
    assert.equal(figure(ratio, 'p95'), figure(live, 'p95') / figure(tasks, 'p95'));
    const [, , ours, theirs, times, ...cpus] = rows.at(-1)!;
    assert.deepEqual(
      cpus,
      [tasks, live].map((result) => formatValue(figure(result, 'cpuPerDelivery'), 'ns')),
    );
    assert.deepEqual(
      [ours, theirs],
      [tasks, live].map((result) => formatValue(figure(result, 'p95'), 'us')),
    );
    assert.ok(Math.abs(Number.parseFloat(times) - figure(ratio, 'p95')) < 0.01, times);
    assert.match(readFileSync(join(own, 'table-agents.svg'), 'utf8'), /delay of text/);
  });

  it('agents: sends JSON on nats.js too', async function () {
    if (NATS_SERVER === '') this.skip();
    const { code, out, err } = await run(['agents', ...BRIEF, '--rows', 'json-2k', '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    assert.deepEqual(
      results.map((result) => `${result.bus} ${result.case}`),
      ['2 KiB of JSON', 'request with 2 KiB of JSON'].flatMap((work) => [
        `flowbus ${work}`,
        `nats ${work}`,
        `flowbus ${work}: flowbus against nats`,
      ]),
    );
    for (const { account } of results.slice(0, 2))
      assert.ok(account.expected > 0 && account.received === account.expected);
  });

  it('throughput: counts each delivery, in a case for each number of subscribers', async () => {
    const file = join(own, 'throughput.json');
    const { code, out, err } = await run(['throughput', ...TINY, '--cases', '1:1,1:3', '--json', file]);
    assert.equal(code, 0, err);
    const report = readReport(file);
    const figures = ['delivered', 'published', 'cpuPerDelivery', 'batch', 'acrossShards', 'shards'];
    assert.equal(report.results.length, 2);
    checkResult(report.results[0], 'throughput', '1→1', figures);
    checkResult(report.results[1], 'throughput', '1→3', figures);
    assert.ok(figure(report.results[0], 'delivered') > 0);
    assert.equal(report.results[1].account.expected % 3, 0);
    assert.ok(figure(report.results[0], 'batch') > 1);
    assert.match(out, /throughput 1→3\n.*payload bytes: 64/);
    assert.match(out, /messages lost: 0 of \d+/);
    const chart = join(own, 'throughput-throughput.svg');
    assert.ok(out.includes(`chart: ${chart}\n`));
    assert.match(readFileSync(chart, 'utf8'), /^<svg [\s\S]*1→3[\s\S]*<\/svg>\n$/);
    const { machine } = report;
    assert.equal(machine.node, process.version);
    assert.ok(machine.cores >= 1 && machine.cpu !== '' && !Number.isNaN(Date.parse(machine.date)));
  });

  it('throughput: runs a case for each size and burst, with several publishers and topics', async () => {
    const { code, out, err } = await run([
      'throughput',
      ...TINY,
      ...['--cases', '2:2', '--payload', '16,1000', '--burst', '1,32', '--topics', '100', '--json'],
    ]);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    assert.deepEqual(
      results.map(({ conditions }) => [conditions['payload bytes'], conditions['messages per burst']]),
      [
        [16, 1],
        [16, 32],
        [1000, 1],
        [1000, 32],
      ],
    );
    for (const result of results) {
      checkResult(result, 'throughput', '2→2', [
        'delivered',
        'published',
        'cpuPerDelivery',
        'batch',
        'acrossShards',
        'shards',
      ]);
      assert.equal(result.conditions.topics, 100);
    }
    // Messages published one by one form smaller batches than bursts.
    assert.ok(figure(results[0], 'batch') < figure(results[1], 'batch'));
  });

  it('request: counts answers, and times each', async () => {
    const { code, out, err } = await run(['request', ...TINY, '--outstanding', '3', '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    const figures = ['requests', 'p50', 'p95', 'p99', 'p999', 'max', 'cpuPerRequest', 'acrossShards'];
    checkResult(result, 'request', '3 outstanding', figures);
    assert.ok(figure(result, 'p50') > 0);
  });

  it('peers: runs the same tasks on each bus, and reports the ratios', async () => {
    const { code, out, err } = await run([
      'peers',
      ...TINY,
      ...['--buses', 'aedes,socket.io', '--tasks', '1→1,request', '--json'],
    ]);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    assert.deepEqual(
      results.map((result) => `${result.bus} ${result.case}`),
      [
        'flowbus 1→1',
        'aedes 1→1',
        'socket.io 1→1',
        'flowbus 1→1: flowbus against aedes',
        'flowbus 1→1: flowbus against socket.io',
        'flowbus request',
        'socket.io request',
        'flowbus request: flowbus against socket.io',
      ],
    );
    const [own, other, , ratio] = results;
    assert.equal(figure(ratio, 'delivered'), figure(own, 'delivered') / figure(other, 'delivered'));
    for (const { case: name, figures } of results)
      assert.ok(
        figures.some((one) => one.name.startsWith('cpuPer')),
        name,
      );
    for (const { conditions } of [own, other]) assert.match(String(conditions.version), /^\d+\.\d+\.\d+/);
  });

  it('peers: compares the time of a request of 1 MB with that of nats.js', async function () {
    if (NATS_SERVER === '') this.skip();
    const task = ['--buses', 'nats', '--tasks', 'large request', '--seconds', '1'];
    const { code, out, err } = await run(['peers', ...TINY, ...task, '--json']);
    assert.equal(code, 0, err);
    const [own, nats, ratio] = (JSON.parse(out) as Report).results;
    for (const { conditions } of [own, nats]) assert.equal(conditions['payload bytes'], 1_000_000);
    // On a busy machine, a run this short may begin no request.
    const [ours, theirs] = [own, nats].map((result) => figure(result, 'p50'));
    const [{ name, median }] = ratio.figures;
    assert.deepEqual([name, median], ['timeMultiple', ours * theirs === 0 ? null : ours / theirs]);
  });

  it('peers: says why it skips the Go client and a further server', async () => {
    const { code, out, err } = await run(
      [
        'peers',
        ...TINY,
        '--buses',
        'nats,nats-go',
        '--tasks',
        '1→1',
        '--nats-servers',
        join(own, 'newest'),
        '--json',
      ],
      { PATH: own },
    );
    assert.equal(code, 0, err);
    assert.match(err, /^nats-go is skipped: Go is not installed; ops\/install-peers/m);
    assert.match(err, /^nats is skipped: \S+newest is not installed/m);
    assert.deepEqual(
      (JSON.parse(out) as Report).results.map(({ bus }) => bus),
      ['flowbus'],
    );
  });

  it('peers: counts the messages of the Go client on each nats-server', async function () {
    if (NATS_SERVER === '') this.skip();
    const servers = ['--buses', 'nats-go', '--nats-servers', NATS_SERVER];
    const task = ['--tasks', '1→1', '--payload', '4096'];
    const { code, out, err } = await run(['peers', ...TINY, ...servers, ...task, '--json']);
    assert.equal(code, 0, err);
    if (err.includes('nats-go is skipped')) this.skip();
    const [, first, second, ...ratios] = (JSON.parse(out) as Report).results;
    for (const result of [first, second]) {
      checkResult(result, 'peers', '1→1', ['delivered', 'published', 'cpuPerDelivery']);
      assert.match(String(result.conditions.version), /^\d\S+ \(nats\.go \d\S+\)$/);
      assert.equal(result.conditions['payload bytes'], 4096);
    }
    assert.equal(ratios.length, 2);
    assert.equal(ratios[1].case, `1→1: flowbus against nats-go ${second.conditions.version}`);
  });

  it('cores: measures each number of shards under the same load', async () => {
    const { code, out, err } = await run(['cores', ...TINY, '--shards', '1,2', '--rate', '8000', '--json']);
    assert.equal(code, 0, err);
    const [one, two, nats, , ratio] = (JSON.parse(out) as Report).results;
    for (const result of [one, two]) {
      checkResult(result, 'cores', '8000/s', ['cpuPerDelivery', 'delivered', 'memoryBefore', 'shards']);
      assert.equal(result.account.expected, 3200);
    }
    assert.deepEqual([one.conditions.shards, two.conditions.shards, figure(one, 'shards')], [1, 2, 1]);
    if (NATS_SERVER === '') return;
    assert.equal(ratio.case, '8000/s: flowbus with 2 shards against nats');
    // CPU time grows in steps of 10 ms, so a run this short may read zero.
    const [ours, theirs] = [two, nats].map((result) => figure(result, 'cpuPerDelivery'));
    assert.equal(ratio.figures[0].median, ours * theirs === 0 ? null : ours / theirs);
  });

  it('kills: kills a shard in each period, and accounts for every request', async () => {
    const times = ['--seconds', '2', '--every', '1', '--warmup', '0.2'];
    const { code, out, err } = await run(['kills', ...times, '--rate', '160', '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    assert.equal(figure(result, 'kills'), 2);
    assert.equal(err.match(/shard \d ended/g)?.length, 2, err);
    assert.equal(figure(result, 'asked'), 320);
    const shares = ['answeredInTime', 'answeredLate', 'unanswered'].map((name) => figure(result, name));
    assert.ok(shares[0] > 0 && shares.every((share) => share >= 0));
    assert.ok(Math.abs(shares[0] + shares[1] + shares[2] - 100) < 1e-9);
  });

  it('failover: kills the home or leader, and prints its pause and the share of successes', async () => {
    const file = join(tempDir('failover'), 'report.json');
    const { code, out, err } = await run([
      'failover',
      ...BRIEF,
      '--seconds=1',
      '--faults=kill',
      `--json=${file}`,
    ]);
    assert.equal(code, 0, err);
    assert.match(out, /kill, publishes +flowbus \S+ +\d+ +0 +100\.00 % +\d+\.\d\d s/);
    const { results } = JSON.parse(readFileSync(file, 'utf8')) as Report;
    assert.deepEqual(
      results.map(({ bus }) => bus),
      ['flowbus', 'flowbus', ...(NATS_SERVER ? ['jetstream'] : [])],
    );
    for (const result of results) assert.ok(figure(result, 'pauseElsewhere') > 500, out);
    // Without the time of the killed server, the difference would be negative.
    for (const result of results) assert.ok(figure(result, 'cpuPerCall') > 0, out);
  });

  it('waiting: reads the memory of three nodes, and ends a due sleep among 10,000 within 2 s of the takeover', async () => {
    const work = ['--suspended=10000', '--checkpoints=1', '--payload=2000'];
    const { code, out, err } = await run(['waiting', ...TINY, ...work, '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    const nodes = ['memoryHome', 'memoryCopy', 'memoryStandby'];
    const afterKill = ['pause', 'wakeAfterPause', 'memoryNewHome', 'memoryPeak'];
    checkResult(result, 'waiting', '10000 tasks', [...nodes, ...afterKill]);
    for (const node of nodes) assert.ok(figure(result, node) > 10_000_000, node);
    assert.ok(figure(result, 'pause') > 500);
    assert.ok(figure(result, 'wakeAfterPause') < 2000);
  });

  it('assured: publishes, paces and recovers each message once, even without JetStream', async () => {
    const tasks = [
      '--tasks',
      'publish,pace,recover',
      '--outstanding',
      '8',
      '--rate',
      '500',
      '--recover',
      '300',
    ];
    const { code, out, err } = await run(['assured', ...TINY, ...tasks, '--json'], { PATH: own });
    assert.equal(code, 0, err);
    assert.match(err, /nats-server is not installed/);
    const { results } = JSON.parse(out) as Report;
    const stored = ['stored', 'storedP50', 'storedP95', 'storedP99', 'cpuPerPublish'];
    const latencies = [
      'p50',
      'p95',
      'p99',
      'p999',
      'max',
      'storedP50',
      'storedP95',
      'latenessP50',
      'latenessP99',
    ];
    const [publish, pace, recover, ...others] = results;
    assert.deepEqual(others, []);
    checkResult(publish, 'assured', 'publish, 8 in flight', stored);
    checkResult(pace, 'assured', '500/s', [...latencies, 'cpuPerDelivery']);
    checkResult(recover, 'assured', 'recover 300 messages', [
      'start',
      'startEmpty',
      'memoryFull',
      'cpuPerRecovered',
    ]);
    assert.ok(figure(publish, 'stored') > 0 && figure(pace, 'p50') > 0 && figure(pace, 'storedP50') > 0);
    assert.deepEqual([pace.account.expected, recover.account.expected], [200, 300]);
    assert.deepEqual(
      readdirSync(own).filter((name) => name.startsWith('flowbus-stored-')),
      [],
    );
  });

  for (const [peer, isInstalled, row] of [
    ['bullmq', HAS_REDIS, ['one node', 'before each ack', 'before each ack']],
    ['restate', HAS_RESTATE, ['one node', 'before each ack', 'before each ack']],
    ['jetstream', NATS_SERVER !== '', ['3 nodes', 'every second', 'not before an ack']],
  ] as const)
    it(`queues: runs large tasks beside ${peer}, and says when each side flushes`, async () => {
      const load = ['--seconds', '1', '--payload', '100000', '--peers', peer];
      const { code, out, err } = await run(['queues', ...BRIEF, ...load, '--json', join(own, 'queues.json')]);
      assert.equal(code, 0, err);
      const [, [tasks, flushes, name, theirFlushes, ...figures]] = cellsOf(out);
      assert.deepEqual([tasks, flushes], [`100 kB, ${row[0]}, 64 in flight`, row[1]]);
      if (!isInstalled) return assert.match(out, new RegExp(`note: ${peer} is skipped`));
      assert.deepEqual([name.split(' ')[0].toLowerCase(), theirFlushes], [peer, row[2]]);
      // On a busy machine, a run this short may finish no task.
      assert.match(figures.join(), /\/s,.+\/s,.*(,([\d.]+ µs|unknown)){2}$/);
    });

  it('queues: gives Restate no network but loopback, and turns its telemetry off', async function () {
    if (!HAS_RESTATE) this.skip();
    const server = await restate.start({
      ...setupOf('restate', { shards: null, minShards: null }),
      cluster: null,
    });
    try {
      const [pid] = server.pids();
      assert.deepEqual(readFileSync(`/proc/${pid}/net/dev`, 'utf8').match(/\S+(?=:)/g), ['lo']);
      assert.match(readFileSync(`/proc/${pid}/cwd/settings`, 'utf8'), /^disable-telemetry = true$/m);
    } finally {
      await server.stop();
    }
  });

  it('tasks: times tasks with their results, even without Redis', async () => {
    const args = [
      'tasks',
      ...TINY,
      '--seconds',
      '1',
      '--outstanding',
      '1',
      '--durable',
      '0',
      '--finished',
      '50',
    ];
    const { code, out, err } = await run([...args, '--json'], { PATH: own });
    assert.equal(code, 0, err);
    assert.match(err, /redis-server is not installed/);
    const [result] = (JSON.parse(out) as Report).results;
    checkResult(result, 'tasks', 'one at a time', ['p50', 'cpuPerTask', 'allCpuPerTask']);
  });

  it('tasks: pairs TLS with plaintext, also for tasks above one frame', async () => {
    const load = ['--seconds', '1', '--outstanding', '1', '--durable', '0', '--payload', '100000'];
    const { code, out, err } = await run(['tasks', ...TINY, ...load, '--tls', '--json'], { PATH: own });
    assert.equal(code, 0, err);
    const [secure, plain, ratio] = (JSON.parse(out) as Report).results;
    assert.deepEqual([secure.conditions.transport, plain.conditions.transport], ['TLS', undefined]);
    assert.equal(ratio.case, 'one at a time: flowbus against plaintext');
  });

  it('latency and throughput: run among idle agents', async () => {
    for (const scenario of [
      ['latency', '--rate', '2000'],
      ['throughput', '--cases', '1:1'],
    ]) {
      const { code, out, err } = await run([...scenario, ...TINY, '--idle-agents', '50', '--json']);
      assert.equal(code, 0, err);
      assert.equal((JSON.parse(out) as Report).results[0].conditions['idle agents'], 50);
    }
  });

  it('tasks: pairs plain and durable tasks with BullMQ and another build', async function () {
    if (!HAS_REDIS) this.skip();
    const args = [
      'tasks',
      ...BRIEF,
      '--seconds',
      '3',
      '--outstanding',
      '8',
      '--durable',
      '4',
      '--base',
      ROOT,
    ];
    const { code, out, err } = await run([...args, '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    for (const name of ['8 in flight', '4 in flight, durable']) {
      const [ours, bullmq, base, ...ratios] = results.splice(0, 5);
      for (const result of [ours, bullmq, base])
        checkResult(result, 'tasks', name, ['tasks', 'coldTasks', 'cpuPerTask', 'allCpuPerTask']);
      assert.ok(figure(ours, 'allCpuPerTask') > figure(ours, 'cpuPerTask'));
      assert.deepEqual(
        ratios.map((result) => result.case),
        [`${name}: flowbus against bullmq`, `${name}: flowbus against base`],
      );
      for (const [at, other] of [bullmq, base].entries()) {
        const [rate, , , cpu] = ratios[at].figures.map(({ paired }) => paired!.ratio);
        assert.ok(Math.abs(rate - figure(ours, 'tasks') / figure(other, 'tasks')) < 1e-9);
        assert.ok(Math.abs(cpu - figure(other, 'allCpuPerTask') / figure(ours, 'allCpuPerTask')) < 1e-9);
      }
    }
  });

  for (const [scenario, what, code] of [
    ['tasks', 'SIGINT', 130],
    ['tasks', 'SIGHUP', 130],
    ['tasks', 'the death of a worker', 1],
    ['request', 'SIGINT', 130],
    ['mesh', 'SIGINT', 130],
  ] as const) {
    it(`${scenario}: stops all processes of the waiting contestant, and leaves nothing after ${what}`, async function () {
      if (process.platform !== 'linux') this.skip();
      const TMPDIR = tempDir('paired');
      const child = start([scenario, ...BRIEF, '--seconds', '60', '--base', ROOT, '--json'], {
        PATH: own,
        TMPDIR,
      });
      const ended = once(child, 'exit');
      let pids: number[] = [];
      try {
        // Each contestant has two agents. A node has a primary process and a shard, and in a cluster a role above them.
        const each = scenario === 'mesh' ? 8 : 4;
        const stopped = (): string => {
          pids = descendantsOf(child.pid!);
          const some = pids.filter((pid) => stateOf(pid) === 'T');
          return pids.length === 2 * each && some.length === each ? some.join() : '';
        };
        const turns = new Set(['']);
        await until('each contestant is stopped in turn', () => turns.add(stopped()).size > 2, {
          limit: DEADLINE,
        });
      } finally {
        if (code === 130) child.kill(what);
        else process.kill(childrenOf(child.pid!)!.at(-2)!, 'SIGKILL');
      }
      assert.equal((await ended)[0], code);
      assert.deepEqual(
        pids.filter((pid) => stateOf(pid) !== 'Z'),
        [],
      );
      // A broker removes its folder only when it stops in order.
      assert.deepEqual(readdirSync(TMPDIR), []);
    });
  }

  it('durable: measures checkpoints, a replay and suspended tasks', async () => {
    const sizes = ['--outstanding', '2', '--checkpoints', '5', '--suspended', '5'];
    const { code, out, err } = await run(['durable', ...TINY, ...sizes, '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    checkResult(result, 'durable', '2 in flight', ['checkpoints', 'resume', 'heapGrowth']);
  });

  it('growth: gets the right answer to each call', async () => {
    const few = ['--counts', '3', '--seconds', '0.05', '--interfaces', 'typescript,http,cli'];
    const { code, out, err } = await run(['growth', ...few, '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    assert.equal(results.length, 5 + 7 * 3);
    for (const result of results) assert.ok(figure(result, 'time') > 0, result.case);
  });

  it("replay: takes at most twice the handler's time at 250 turns, and pays for no call again", async () => {
    const { code, out, err } = await run(['replay', '--runs', '3', '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    for (const name of ['same', 'edited'])
      assert.ok(figure(result, name) < 2, `${name}: ${figure(result, name)}`);
  });

  it('latency: reports ordered percentiles of the messages due in the measured time', async () => {
    const file = join(own, 'latency.json');
    const { code, err } = await run(['latency', ...TINY, '--rate', '2000', '--json', file]);
    assert.equal(code, 0, err);
    const [result] = readReport(file).results;
    checkResult(result, 'latency', '2000/s', [
      'p50',
      'p95',
      'p99',
      'p999',
      'max',
      'jitter',
      'latenessP50',
      'latenessP99',
      'cpuPerDelivery',
      'batch',
      'acrossShards',
    ]);
    assert.equal(result.account.expected, 800);
    const percentiles = ['p50', 'p95', 'p99', 'p999', 'max'].map((name) => figure(result, name));
    assert.deepEqual(
      [...percentiles].sort((a, b) => a - b),
      percentiles,
    );
    assert.ok(percentiles[0] > 0);
  });

  it('flood: measures live messages beside each flood, and loses none', async function () {
    this.timeout(120_000);
    const times = ['--seconds', '0.3', '--warmup', '0.1', '--runs', '1'];
    const { code, out, err } = await run(['flood', '--rate', '500', ...times, '--shards', '1', '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    const floods = ['no flood', 'connections', 'hellos', 'subscriptions', 'messages'];
    for (const [i, name] of [...floods, ...floods.map((flood) => `${flood}, limited`)].entries())
      checkResult(results[i], 'flood', name, ['p50', 'p99', 'max', 'longTurns', 'attempts']);
  });

  it('soak: samples each second while agents come and go', async () => {
    const { code, out, err } = await run([
      'soak',
      ...['--seconds', '3', '--warmup', '0.5', '--shards', '2', '--rate', '1000', '--visits', '10', '--json'],
    ]);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    checkResult(result, 'soak', '', [
      'memoryStart',
      'memoryMiddle',
      'memoryEnd',
      'memoryGrowth',
      'shards',
      'p50',
      'p99',
      'max',
      'p99First',
      'p99Last',
      'cpu',
      'visitP50',
      'visitP99',
    ]);
    assert.ok(figure(result, 'p99') > 0);
    // 3.5 s of messages, and of visits.
    assert.equal(result.account.expected, 3500 + 35);
    const series = Object.fromEntries(result.series!.map(({ name, runs }) => [name, runs[0]]));
    assert.deepEqual(Object.keys(series), ['memory', 'cpu', 'p50', 'p99', 'missing']);
    assert.equal(figure(result, 'memoryMiddle'), series.memory[1]);
    for (const values of Object.values(series)) assert.equal(values.length, 3);
    for (const value of [...series.p50, ...series.p99]) assert.ok(value !== null && value > 0);
  });

  it('connections: connects all agents, measures their memory, and reaches each one', async () => {
    const { code, out, err } = await run([
      'connections',
      ...TINY,
      '--agents',
      '50',
      '--swarms',
      '2',
      '--json',
    ]);
    assert.equal(code, 0, err);
    const report = JSON.parse(out) as Report;
    const [result] = report.results;
    checkResult(result, 'connections', '', [
      'memoryEach',
      'memoryBefore',
      'connects',
      'cpuPerConnect',
      'broadcast',
      'broadcastRate',
      'heartbeat',
      'heartbeatP50',
      'heartbeatP99',
      'cpuPerHeartbeat',
      'silentCores',
      'heartbeatCores',
    ]);
    assert.ok(figure(result, 'heartbeatP50') > 0);
    assert.ok(figure(result, 'heartbeatP50') <= figure(result, 'heartbeatP99'));
    // In 0.3 s of a 15 s interval, only the first agent of each swarm is due.
    assert.equal(result.account.expected, 50 * (6 + 5) + 2);
    assert.ok(figure(result, 'connects') > 0);
    if (process.platform === 'linux') assert.match(result.notes.join(), /memory is (Pss|RSS)/);
  });

  it('priority: times critical messages with and without a flood, and counts both kinds', async () => {
    const { code, out, err } = await run(['priority', ...TINY, '--rate', '500', '--json']);
    assert.equal(code, 0, err);
    const [alone, flooded] = (JSON.parse(out) as Report).results;
    const latencies = ['p50', 'p99', 'p999', 'max', 'latenessP99'];
    checkResult(alone, 'priority', 'without a flood', [...latencies, 'acrossShards']);
    assert.equal(alone.account.expected, 200);
    assert.equal(flooded.case, 'under a flood');
    const { expected, received, lost, repeated } = flooded.account;
    // Shed messages were reported as gaps, so shed and received messages add up to the total.
    assert.equal(received + figure(flooded, 'backgroundShed'), expected);
    assert.deepEqual({ lost, repeated }, { lost: 0, repeated: 0 });
    assert.ok(expected > 200);
    assert.ok(figure(flooded, 'background') > 0 && figure(flooded, 'p50') > 0);
  });

  it('http: counts answers, times each, and delivers every message', async () => {
    const { code, out, err } = await run([
      'http',
      ...TINY,
      '--connections',
      '3',
      '--pipelining',
      '2',
      '--json',
    ]);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    const figures = ['requests', 'p50', 'p95', 'p99', 'p999', 'max', 'cpuPerRequest'];
    checkResult(result, 'http', '3 connections', figures);
    assert.ok(figure(result, 'requests') > 0 && figure(result, 'p50') > 0);
    assert.deepEqual(result.notes, []);
  });

  it('json: delivers text between JSON and SDK clients', async () => {
    const { code, out, err } = await run(['json', ...TINY, '--seconds', '1', '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    const cases = ['JSON→JSON', 'SDK→JSON', 'JSON→SDK'];
    assert.equal(results.length, cases.length);
    for (const [place, result] of results.entries()) {
      checkResult(result, 'json', cases[place], ['delivered', 'published', 'cpuPerDelivery', 'acrossShards']);
      assert.ok(figure(result, 'delivered') > 0);
      assert.deepEqual(result.notes, []);
    }
  });

  it('mesh: delivers messages and requests between two nodes, and splits their CPU time', async () => {
    const work = ['--tasks', 'throughput,latency,request', '--payload', '4096', '--rate', '1000'];
    const { code, out, err } = await run(['mesh', ...BRIEF, ...work, '--json']);
    assert.equal(code, 0, err);
    const { results } = JSON.parse(out) as Report;
    const own = results.filter(({ bus, account }) => bus === 'flowbus' && account.expected > 0);
    const costs = ['cpuPerDelivery', 'cpuNear', 'cpuFar'];
    const times = ['p50', 'p95', 'p99'];
    assert.equal(own.length, 3);
    checkResult(own[0], 'mesh', 'throughput, 4 KiB', ['delivered', ...costs]);
    checkResult(own[1], 'mesh', 'latency at 1000/s, 4 KiB', [...times, ...costs]);
    checkResult(own[2], 'mesh', 'request, 4 KiB', ['requests', ...times, ...costs]);
    for (const result of own) assert.deepEqual(result.notes, []);
    if (process.platform === 'linux') {
      const [whole, near, far] = costs.map((name) => figure(own[0], name));
      assert.ok(Math.abs(whole - near - far) < whole * 1e-4);
    }
    assert.ok(figure(own[1], 'p50') > 0);
    const other = results.find(({ bus }) => bus === 'nats');
    // Without nats-server the bench says so, and goes on.
    if (other === undefined) assert.match(err, /nats-server is not installed/);
    else assert.ok(figure(other, 'delivered') > 0 && figure(other, 'cpuNear') > 0);
  });

  it('mesh: pairs tasks on three nodes with tasks on one', async () => {
    const { code, out, err } = await run(['mesh', ...BRIEF, '--seconds', '1', '--tasks', 'tasks', '--json']);
    assert.equal(code, 0, err);
    const [three, one, ratios] = (JSON.parse(out) as Report).results;
    assert.deepEqual([three.conditions.nodes, one.conditions.nodes], [3, undefined]);
    assert.equal(ratios.case, '256 in flight: flowbus against one node');
    assert.ok('paired' in ratios.figures[0]);
  });

  it('directory: simulated nodes agree after changes, a death and a partition', async () => {
    const { code, out, err } = await run(['directory', ...TINY, '--nodes', '3', '--agents', '60', '--json']);
    assert.equal(code, 0, err);
    const [result] = (JSON.parse(out) as Report).results;
    const figures = ['join', 'settle', 'dead', 'back', 'heal', 'quiet', 'busy', 'cut', 'memoryOfNode'];
    checkResult(result, 'directory', '3 nodes', figures);
    assert.ok(figure(result, 'dead') >= 5000);
    assert.ok(figure(result, 'busy') > figure(result, 'quiet'));
  });

  // The bench can check the limit only on systems that report it.
  const itKnowsLimits = existsSync('/proc/self/limits') ? it : () => {};
  itKnowsLimits('fails and names the limit when too few files may be open', async () => {
    const file = join(own, 'refused.json');
    const { code, err } = await run(['connections', '--agents', '1000000', '--swarms', '1', '--json', file]);
    // No usual machine allows this many open files.
    assert.equal(code, 1);
    assert.match(err, /1000000 agents need 1000200 open files in one process, and \d+ are allowed/);
    assert.equal(readReport(file).refused.length, 1);
  });

  it('refuses wrong arguments with exit code 2', async () => {
    const cases = [
      [['speed'], /there is no scenario "speed"/],
      [['--runs', '0'], /It must be a whole number from 1/],
      [['--json', 'latency'], /put the scenario first/],
      [['latency', '--payload', '1'], /It must be a whole number from 12/],
      [['throughput', '--cases', '1'], /a list of publishers:subscribers/],
      [['peers', '--buses', 'smoke'], /a list of flowbus, nats/],
      [['agents', '--rows', 'smoke'], /a list of bytes-1k, /],
      [['assured', '--tasks', 'sleep'], /a list of publish, consume/],
      [['tasks', '--base', own], /It must be a built checkout/],
      [['soak', '--minutes', '0'], /It must be minutes, more than 0/],
      [['gate', '--base', 'HEAD', '--tolerance', '-1'], /It must be a whole number from 0/],
      [['gate', '--base', 'HEAD', '--only', 'soak'], /Allowed choices are throughput, latency, /],
    ] as const;
    const ended = await Promise.all(cases.map(([args]) => run(args)));
    for (const [index, { code, err }] of ended.entries()) {
      assert.equal(code, 2, err);
      assert.match(err, cases[index][1]);
    }
  });

  it('gate: refuses an unknown commit with exit code 2 and one line', async () => {
    const { code, out, err } = await run(['gate', '--base', 'no-such-commit']);
    assert.equal(code, 2);
    assert.equal(out, '');
    assert.equal(
      err,
      'error: there is no commit "no-such-commit" here; a shallow clone needs git fetch --unshallow\n',
    );
  });

  it('begins with three runs of `agents`, and leaves nothing behind when it is interrupted', async () => {
    const child = start(['--seconds', '60', '--json'], { PATH: own });
    const ended = once(child, 'close');
    let first = '';
    // The broker logs to the same stream.
    for await (first of createInterface(child.stderr!)) if (first.includes(', run 1 of')) break;
    child.stderr!.resume();
    assert.equal(first, 'agents 1 KiB of bytes: flowbus, run 1 of 3');
    const limit = Date.now() + DEADLINE;
    // Of all roles, only the broker has children.
    const shards = (): number[] => childrenOf(child.pid!)!.flatMap((role) => childrenOf(role) ?? []);
    while (shards().length === 0) {
      assert.ok(Date.now() < limit && child.exitCode === null, 'the broker has not started');
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    const pids = shards();
    child.kill('SIGINT');
    assert.equal((await ended)[0], 130);
    assert.deepEqual(
      pids.filter((pid) => stateOf(pid) !== 'Z'),
      [],
    );
  });
});
