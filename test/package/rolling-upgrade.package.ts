/** Runs ops/rolling-upgrade against stand-ins that offer only the HTTP API. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { fileURLToPath } from 'node:url';
import { Run } from '../integration/cli/run.js';
import { until } from '../support/until.js';

/** dist/test/package → the checkout. */
const SCRIPT = fileURLToPath(new URL('../../../ops/rolling-upgrade', import.meta.url));
const RESTART = 'curl --silent --fail -X POST "$NODE_URL/restart/$NODE_HOST"';
const DOWN = 300;
/** The time until the other nodes notice. It exceeds the script's polling interval. */
const UNSEEN = 1200;

class FakeNode {
  readonly #server: Server;
  readonly #cluster: FakeNode[];
  incarnation = 1;
  up = true;
  /** The others have noticed that it is up. */
  seen = true;
  /** Never comes back from a restart. */
  broken = false;
  /** The only accepted token. Null means that no token is needed. */
  token: string | null = null;
  uncopied = 0;
  archiveUncopied = 0;
  cold: number | undefined;
  /** Each request for a rebalance does one of these moves. Null stands for a release without that route. */
  moves: number | null = 2;
  tokens: (string | undefined)[] = [];
  onRestart: (host: string) => void = () => {};

  constructor(cluster: FakeNode[]) {
    this.#cluster = cluster;
    this.#server = createServer((request, response) => {
      const { url = '', headers } = request;
      if (url.startsWith('/restart/')) {
        this.onRestart(url.slice('/restart/'.length));
        this.up = false;
        this.seen = false;
        if (!this.broken)
          setTimeout(() => {
            this.up = true;
            this.incarnation++;
            setTimeout(() => {
              this.seen = true;
            }, UNSEEN);
          }, DOWN);
      } else if (url === '/readyz') response.statusCode = this.up ? 200 : 503;
      else if (this.token !== null && headers.authorization !== `Bearer ${this.token}`)
        response.statusCode = 401;
      else if (url === '/v1/cluster/rebalance') {
        this.tokens.push(headers.authorization);
        if (this.moves === null || request.method !== 'POST') response.statusCode = 404;
        else response.write(JSON.stringify({ left: --this.moves }));
      } else {
        this.tokens.push(headers.authorization);
        const nodes = [this, ...this.#cluster.filter((node) => node !== this)].map(
          ({ seen, incarnation, uncopied, archiveUncopied, cold }) => ({
            state: seen ? 'alive' : 'suspect',
            incarnation,
            version: `${incarnation}.0.0`,
            uncopied,
            archiveUncopied,
            cold,
          }),
        );
        response.write(JSON.stringify({ nodes }));
      }
      response.end();
    });
  }

  async listen(): Promise<void> {
    this.#server.listen(0, '127.0.0.1');
    await once(this.#server, 'listening');
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  close(): void {
    this.#server.closeAllConnections();
    this.#server.close();
  }
}

describe('ops/rolling-upgrade', function () {
  this.timeout(60_000);
  let nodes: FakeNode[];
  let restarts: number[];

  beforeEach(async () => {
    nodes = [];
    restarts = [];
    for (let i = 0; i < 3; i++) nodes.push(new FakeNode(nodes));
    await Promise.all(nodes.map((node) => node.listen()));
    for (const [i, node] of nodes.entries())
      node.onRestart = (host) => {
        assert.equal(host, '127.0.0.1');
        assert.ok(
          nodes.every(({ seen }) => seen),
          'two at a time',
        );
        restarts.push(i);
      };
  });
  afterEach(() => {
    for (const node of nodes) node.close();
  });

  function upgrade(...args: string[]): Run {
    return new Run([...args, ...nodes.map(({ url }) => url)], {}, undefined, SCRIPT);
  }

  it('restarts one node after the other, each when the last is back and seen by all', async () => {
    const run = upgrade('--restart', RESTART, '--token', 'a.b.c');
    assert.equal(await run.exit(), 0, run.err);
    assert.deepEqual(restarts, [0, 1, 2]);
    assert.match(run.out, / is back with version 2\.0\.0, /);
    assert.match(run.out, /: all 3 nodes were restarted\n.*: the cluster is rebalanced\n$/);
    assert.equal(nodes[0].moves, 0);
    for (const { tokens } of nodes) assert.ok(tokens.every((token) => token === 'Bearer a.b.c'));
  });

  it('fails if the nodes cannot rebalance, and says what to do', async () => {
    nodes[0].moves = null;
    const run = upgrade('--restart', RESTART);
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /may be uneven, so run "flowbus cluster rebalance": .* answers 404/);
  });

  it('stops at a node that does not come back', async () => {
    // The first node is the one that fails, so no node has to restart within the short limit on a busy
    // machine.
    nodes[0].broken = true;
    const run = upgrade('--restart', RESTART, '--timeout', '2');
    assert.equal(await run.exit(), 1);
    assert.deepEqual(restarts, [0]);
    assert.match(
      run.err,
      /was restarted 2 s ago, and the cluster is not complete: http:\/\/127.* has not started again\n$/,
    );
  });

  it('touches nothing while a node is missing, or where it cannot restart one', async () => {
    nodes[2].seen = false;
    const incomplete = upgrade('--restart', RESTART);
    assert.equal(await incomplete.exit(), 1);
    assert.match(
      incomplete.err,
      /the cluster is not complete, so no node is restarted: .* sees 2 of 3 nodes\n$/,
    );
    nodes[2].seen = true;
    nodes[1].uncopied = 7;
    const uncopied = upgrade('--restart', RESTART);
    assert.equal(await uncopied.exit(), 1);
    assert.ok(uncopied.err.endsWith(`${nodes[1].url} has no copies of 7 mailboxes\n`), uncopied.err);
    nodes[1].uncopied = 0;
    nodes[1].archiveUncopied = 2;
    const partial = upgrade('--restart', RESTART);
    assert.equal(await partial.exit(), 1);
    assert.match(partial.err, /has not copied the finished tasks of 2 mailboxes/);
    nodes[1].archiveUncopied = 0;
    const failing = upgrade('--restart', 'false');
    assert.equal(await failing.exit(), 1);
    assert.match(failing.err, /the command that restarts http:\/\/127\S+ failed\n$/);
    assert.deepEqual(restarts, []);
  });

  it('restarts no node while a standby is cold', async () => {
    nodes[1].cold = 1;
    const run = upgrade('--restart', RESTART);
    await until('several questions', () => nodes[1].tokens.length > 4);
    assert.deepEqual(restarts, []);
    nodes[1].cold = undefined;
    assert.equal(await run.exit(), 0);
    assert.ok(run.out.includes(`waiting, because the standbys of ${nodes[1].url}`), run.out);
  });

  it('gives up if a standby stays cold', async () => {
    nodes[1].cold = 1;
    const run = upgrade('--restart', RESTART, '--timeout', '1');
    assert.deepEqual([await run.exit(), restarts], [1, []]);
    assert.ok(run.err.includes(`the standbys of ${nodes[1].url}`), run.err);
  });

  it('names a token that is missing or refused', async () => {
    nodes[1].token = 'right';
    const [missing, refused] = [
      upgrade('--restart', RESTART),
      upgrade('--restart', RESTART, '--token', 'wrong'),
    ];
    assert.deepEqual([await missing.exit(), await refused.exit(), restarts], [1, 1, []]);
    assert.ok(missing.err.includes(`${nodes[1].url} asks for a token`), missing.err);
    assert.ok(refused.err.includes(`${nodes[1].url} refuses the token`), refused.err);
  });

  it('shows a command for compose that replaces one container with the new image', async () => {
    const help = new Run(['--help'], {}, undefined, SCRIPT);
    await help.exit();
    const [, command] = /--restart '(docker .*)'/.exec(help.out) ?? [];
    const shell = new Run(
      ['-c', `docker() { echo "$@"; }; ${command}`],
      { NODE_URL: 'http://localhost:8082' },
      undefined,
      'sh',
    );
    await shell.exit();
    assert.match(
      shell.out,
      /^compose -p flowbus -f ops\/docker\/compose\.yaml up .*--build --no-deps .* node-2\n$/,
    );
  });

  it('explains invalid arguments', async () => {
    const [{ url }] = nodes;
    for (const [args, expected] of [
      [[url, url], /--restart is required/],
      [['--restart', 'x', url], /at least two nodes/],
      [['--restart', 'x', url, `${url}/`], /named twice/],
      [['--restart', 'x', url, 'node-b'], /node-b is not the URL/],
      [['--restart', 'x', '--timeout', '1m', url], /number of seconds/],
      [['--restrat', 'x', url], /no option --restrat/],
      [['--restart'], /needs a value/],
    ] as const) {
      const run = new Run(args, {}, undefined, SCRIPT);
      assert.equal(await run.exit(), 2, args.join(' '));
      assert.match(run.err, expected);
    }
    const help = new Run(['--help'], {}, undefined, SCRIPT);
    assert.equal(await help.exit(), 0);
    assert.match(help.out, /^usage: ops\/rolling-upgrade/);
  });
});
