/**
 * The program behind ops/rolling-upgrade. It restarts each node with a command of the user's, and stops at the first that
 * does not recover. At the end it evens out the cluster, because copies take over the mailboxes of each node that stops.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { FlowbusError } from '../../lib/errors.js';
import { HttpClient } from '../cli/http-client.js';
import { restartSafely } from './rolling.js';
import { ask, checkComplete, type Endpoint, Lack, lackAfter } from './safe-stop.js';

const USAGE = `usage: ops/rolling-upgrade --restart <command> [--token <token>] [--ca-file <path>] [--timeout <seconds>] [--no-rebalance] <url> <url>...

Each URL is the HTTP address of a node, such as http://node-a:8081. The command must restart one node, and may
return once the restart has begun. It runs in a shell, with the node's URL in NODE_URL and its host in
NODE_HOST. A node that gets SIGTERM drains before it ends. At the end the script evens out the cluster, as
"flowbus cluster rebalance" does. That needs a token with --admin, if the nodes require tokens.

  --token         token for brokers that require one (default: FLOWBUS_TOKEN)
  --ca-file       PEM file with the private authority of https:// nodes (default: FLOWBUS_CA_FILE)
  --timeout       seconds that a node may take to return and be seen by all, and for the rebalance (default: 120)
  --no-rebalance  leave mailboxes and agents where they are

examples:
  ops/rolling-upgrade --restart 'ssh "$NODE_HOST" sudo systemctl restart flowbus' http://node-a:8081 http://node-b:8081

  # "docker compose restart" would keep the old image. This builds the new one, and replaces one container at a time.
  export FLOWBUS_TOKEN=$(docker compose -p flowbus exec -T node-1 flowbus token upgrade --admin true)
  ops/rolling-upgrade --restart 'docker compose -p flowbus -f ops/docker/compose.yaml up --detach --build --no-deps --force-recreate "node-$((\${NODE_URL##*:} - 8080))"' \\
    http://localhost:8081 http://localhost:8082 http://localhost:8083`;

/** One request for a rebalance works for up to this long (ms). */
const REBALANCE_TIME = 30_000;

interface Options {
  restart?: string;
  token?: string | undefined;
  'ca-file'?: string | undefined;
  timeout: string;
  rebalances: boolean;
  urls: string[];
}

const misuse = (message: string): FlowbusError => new FlowbusError('BAD_OPTION', message);
const say = (text: string): void => console.log(`rolling-upgrade: ${text}`);
const warn = (text: string): void => console.error(`rolling-upgrade: ${text}`);

/** Returns null for --help. Throws BAD_OPTION. */
function parse(words: string[]): Options | null {
  const { FLOWBUS_TOKEN: token, FLOWBUS_CA_FILE: caFile } = process.env;
  const options: Options = { token, 'ca-file': caFile, timeout: '120', rebalances: true, urls: [] };
  for (let word = words.shift(); word !== undefined; word = words.shift()) {
    const name = (['restart', 'token', 'ca-file', 'timeout'] as const).find((one) => word === `--${one}`);
    if (word === '--help' || word === '-h') return null;
    if (word === '--no-rebalance') options.rebalances = false;
    else if (name !== undefined && words.length > 0) options[name] = words.shift()!;
    else if (word.startsWith('-'))
      throw misuse(name ? `${word} needs a value` : `there is no option ${word}`);
    else if (/^https?:\/\/[^/\s]+\/?$/.test(word)) options.urls.push(word.replace(/\/$/, ''));
    else throw misuse(`${word} is not the URL of a node, such as http://node-a:8081`);
  }
  if (!options.restart) throw misuse('--restart is required');
  if (!/^[1-9]\d{0,4}$/.test(options.timeout)) throw misuse('--timeout must be a number of seconds');
  if (options.urls.length < 2) throw misuse('a cluster needs at least two nodes');
  if (new Set(options.urls).size < options.urls.length) throw misuse('a node is named twice');
  return options;
}

function explain({ message, status }: Lack, hasToken: boolean): string {
  const [url] = message.split(' ');
  if (status === 403) return `${url} refuses to list the nodes: the token needs --admin. ${message}`;
  if (status !== 401) return `the cluster is not complete, so no node is restarted: ${message}`;
  return hasToken
    ? `${url} refuses the token: make a new one with "flowbus token NAME --admin" and the secret of that node. ${message}`
    : `${url} asks for a token: make one with "flowbus token NAME --admin", and give it as FLOWBUS_TOKEN or --token`;
}

async function restart(command: string, { name: url }: Endpoint): Promise<void> {
  const env = { ...process.env, NODE_URL: url, NODE_HOST: new URL(url).hostname.replace(/^\[|\]$/g, '') };
  const [code] = await once(spawn('sh', ['-c', command], { env, stdio: 'inherit' }), 'exit');
  if (code !== 0) throw new Lack(`the command that restarts ${url} failed`);
}

/** Repeats the request until no move is left. Throws Lack. */
async function rebalance(node: Endpoint, timeout: number): Promise<void> {
  for (const end = performance.now() + timeout; ;) {
    const { left } = JSON.parse(await ask(node, 'POST', '/v1/cluster/rebalance', REBALANCE_TIME));
    if (left === 0) return;
    if (performance.now() >= end) throw new Lack(`${left} moves are left after ${timeout / 1000} s`);
  }
}

async function upgrade(options: Options): Promise<void> {
  const access = { token: options.token || undefined, caFile: options['ca-file'] || undefined };
  const nodes = options.urls.map((name) => ({ name, client: new HttpClient({ ...access, url: [name] }) }));
  const timeout = Number(options.timeout) * 1000;
  const lack = await lackAfter(0, () => checkComplete(nodes));
  if (lack) throw new Lack(explain(lack, access.token !== undefined));
  const rollout = { nodes, timeout, say, restart: (node: Endpoint) => restart(options.restart!, node) };
  for (const node of nodes) await restartSafely(rollout, node);
  say(`all ${nodes.length} nodes were restarted`);
  if (!options.rebalances) return;
  const uneven = await lackAfter(0, () => rebalance(nodes[0], timeout));
  if (uneven) warn(`the cluster may be uneven, so run "flowbus cluster rebalance": ${uneven.message}`);
  // A mailbox that has moved fills a new copy.
  const unsafe = await lackAfter(timeout, () => checkComplete(nodes), say);
  if (unsafe) warn(`stop no node yet, and run "flowbus cluster wait": ${unsafe.message}`);
  if (uneven || unsafe) process.exitCode = 1;
  else say('the cluster is rebalanced');
}

try {
  const options = parse(process.argv.slice(2));
  if (options === null) console.log(USAGE);
  else await upgrade(options);
} catch (error) {
  if (!(error instanceof Lack || error instanceof FlowbusError)) throw error;
  warn(error instanceof Lack ? error.message : `${error.message}; see --help`);
  process.exitCode = error instanceof Lack ? 1 : 2;
}
