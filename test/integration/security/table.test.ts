/** Tries each operation of each door with each single right, once from a token and once from the rights file. */
import assert from 'node:assert/strict';
import type { Agent } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import { OPS } from '../../../lib/wire/json.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { ROUTES } from '../../../shards/serving/connections/http/routes.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { closeAgents, join } from '../broker/node.js';
import { ChangingFile, joinWith, startSecured, tokenFor } from './secured.js';

const GRANTS = {
  none: {},
  publish: { publish: ['**'] },
  subscribe: { subscribe: ['**'] },
  groups: { groups: ['*'] },
  workFor: { groups: ['*'], subscribe: ['**'] },
  sendAgents: { send: { agents: ['*'] } },
  sendCapabilities: { send: { capabilities: ['*'] } },
  capabilities: { capabilities: ['*'] },
  quotas: { quotas: ['*'] },
  resolve: { resolve: ['*'] },
  reader: { admin: 'read' },
  admin: { admin: true },
} satisfies Record<string, Grant>;

type Right = keyof typeof GRANTS;
/** The rights of which any one allows an operation. */
type Allowed = readonly Right[];

const ALL = Object.keys(GRANTS) as Right[];
const NOBODY: Allowed = [];
const READERS: Allowed = ['reader', 'admin'];
const ADMIN: Allowed = ['admin'];
const SUBSCRIBERS: Allowed = ['subscribe', 'workFor'];
const ASKERS: Allowed = ['sendCapabilities'];
/** The agent `owner` has a capability. */
const SENDERS: Allowed = ['sendAgents', 'sendCapabilities'];
/** Another agent's task seems not to exist, or to be held by another worker. */
const REFUSALS = ['FORBIDDEN', 'FORBIDDEN_TOPIC', 'UNKNOWN_TASK', 'TASK_LOST'];

const TO = { capability: 'echo' };
const SCHEDULE = '?capability=echo&owner=owner';

/** By route: who may, and what follows the path. Each `:name` is `x`, which the agent `owner` has made. */
const HTTP: Record<string, Allowed | readonly [Allowed, string]> = {
  'POST /v1/publish/*': ['publish'],
  'POST /v1/request/*': [SENDERS, '?timeout=1'],
  'GET /v1/subscribe': [SUBSCRIBERS, '?pattern=x'],
  // Its address is a secret of those who got the message.
  'GET /v1/payloads/:address': ALL,
  'GET /v1/tasks': ALL,
  'POST /v1/tasks': [ASKERS, '?capability=echo'],
  'DELETE /v1/tasks': [ADMIN, '?all=true&dryRun=true'],
  'GET /v1/tasks/:task/events': READERS,
  'GET /v1/tasks/:task/steps': READERS,
  'GET /v1/tasks/:task/input': READERS,
  'POST /v1/tasks/:task/answer': ADMIN,
  'POST /v1/tasks/:task/share': NOBODY,
  'POST /v1/tasks/:task/unshare': ADMIN,
  'POST /v1/tasks/:task/note': ADMIN,
  'POST /v1/tasks/:task/wake': ADMIN,
  'POST /v1/tasks/:task/cancel': ADMIN,
  'POST /v1/tasks/:task/retry': ADMIN,
  'POST /v1/tasks/:task/fork': [ADMIN, '?before=1'],
  'GET /v1/tasks/:task': READERS,
  'DELETE /v1/tasks/:task': [ADMIN, '?dryRun=true'],
  // Rights decide only which tasks these select or change.
  'GET /v1/bulk/cancel': ALL,
  'POST /v1/bulk/cancel': ALL,
  'GET /v1/bulk/retry': ALL,
  'POST /v1/bulk/retry': ALL,
  // Without an admin right, both have only what is the caller's own.
  'GET /v1/usage': ALL,
  'GET /v1/budgets': ALL,
  'GET /v1/budgets/:name': [READERS, '?owner=owner'],
  'POST /v1/budgets/:name': [ADMIN, '?owner=owner&tokens=1'],
  'POST /v1/promises/:name': [['resolve', 'admin'], '?capability=echo'],
  'GET /v1/states': [ASKERS, '?capability=echo'],
  'GET /v1/states/:name': [ASKERS, '?capability=echo'],
  'POST /v1/states/:name': [ASKERS, '?capability=echo&key=x'],
  'DELETE /v1/states/:name': [ASKERS, '?capability=echo&key=x'],
  'GET /v1/schedules': ALL,
  'POST /v1/schedules/:name/pause': [ADMIN, SCHEDULE],
  'POST /v1/schedules/:name/resume': [ADMIN, SCHEDULE],
  'POST /v1/schedules/:name/run': [ADMIN, SCHEDULE],
  'GET /v1/schedules/:name': [READERS, SCHEDULE],
  'POST /v1/schedules/:name': [ASKERS, '?capability=echo&every=86400000'],
  'DELETE /v1/schedules/:name': [ADMIN, SCHEDULE],
  'GET /v1/links/:link/events': ALL,
  'POST /v1/links/:link/answer': ALL,
  'GET /v1/tap': [READERS, '?lane=none'],
  'GET /v1/agents': ALL,
  'GET /v1/whoami': ALL,
  'GET /v1/activity': READERS,
  'GET /v1/route/*': ['publish', ...SUBSCRIBERS, ...READERS],
  'GET /v1/can': READERS,
  'GET /v1/dead-letters': READERS,
  'DELETE /v1/dead-letters': ADMIN,
  'POST /v1/dead-letters/replay': ADMIN,
  'GET /v1/dead-letters/:id': READERS,
  'DELETE /v1/dead-letters/:id': ADMIN,
  'GET /v1/mailboxes': READERS,
  'GET /v1/mailboxes/:name/jobs': READERS,
  'DELETE /v1/mailboxes/:name/jobs': ADMIN,
  'POST /v1/mailboxes/:name/release': ADMIN,
  'DELETE /v1/mailboxes/:name': ADMIN,
  'GET /v1/work': READERS,
  'GET /v1/quotas': READERS,
  // A report needs the right to claim its capability, which chaos/supervise.test.ts tries.
  'POST /v1/supervisors': ALL,
  'GET /v1/findings': READERS,
  'GET /v1/cluster': READERS,
  'GET /v1/cluster/retire': READERS,
  'POST /v1/cluster/retire': ADMIN,
  'DELETE /v1/cluster/retire': ADMIN,
  'POST /v1/cluster/rebalance': ADMIN,
  'POST /v1/cluster/lost': ADMIN,
  'GET /v1/recovery': READERS,
  'POST /v1/recovery/:id/approve': ADMIN,
  'POST /v1/recovery/:id/undo': ADMIN,
  'GET /v1/recovery/:name': READERS,
  'POST /v1/recovery/:name': ADMIN,
  'GET /v1/revocations': READERS,
  'POST /v1/revocations/:agentId': ADMIN,
  'GET /v1/stats': READERS,
  'GET /v1/stats/history': READERS,
  'GET /metrics': READERS,
  'GET /healthz': ALL,
  'GET /readyz': ALL,
};

/** An operation of the JSON protocol, and the same call of the SDK if it has one. */
type Row = readonly [
  Allowed,
  { op: string; [field: string]: unknown },
  ((agent: Agent) => Promise<unknown>)?,
];

const data = '';
const assured = { assured: true } as const;
const ignore = (): void => {};
const rowsFor = (task: string): Row[] => [
  [['publish'], { op: 'publish', topic: 'x', data, ...assured }, (agent) => agent.publish('x', '', assured)],
  [SUBSCRIBERS, { op: 'subscribe', patterns: ['x'] }, (agent) => agent.subscribe('x', ignore)],
  [
    ['workFor'],
    { op: 'subscribe', pattern: 'y', group: 'g' },
    (agent) => agent.subscribe('y', ignore, { group: 'g' }),
  ],
  [SUBSCRIBERS, { op: 'last', topic: 'x' }, (agent) => agent.last('x')],
  [SENDERS, { op: 'send', to: 'owner', data, ...assured }, (agent) => agent.send('owner', '', assured)],
  [ASKERS, { op: 'send', capability: 'echo', data, ...assured }, (agent) => agent.sendTo(TO, '', assured)],
  [SENDERS, { op: 'request', to: 'owner', data }, (agent) => agent.request('owner', '')],
  [['capabilities'], { op: 'update', capabilities: ['own'] }, (agent) => agent.work('own', ignore)],
  [ASKERS, { op: 'task', to: TO, data }, (agent) => agent.task(TO, '')],
  [NOBODY, { op: 'read', task }],
  [NOBODY, { op: 'step', task, kind: 'cancelled' }],
  [NOBODY, { op: 'onCancel', to: TO, id: 'x', data, parent: { task, run: 'x' } }],
  [NOBODY, { op: 'share', task, secret: '0'.repeat(32) }],
  [NOBODY, { op: 'unshare', task }],
  [NOBODY, { op: 'budget', name: 'x', owner: 'owner' }],
  [READERS, { op: 'usage', all: true }, (agent) => agent.usage({ all: true })],
  [['resolve'], { op: 'resolve', to: TO, name: 'y', data }, (agent) => agent.resolve(TO, 'y', '')],
  [
    ASKERS,
    { op: 'state', action: 'get', to: TO, name: 'x', key: 'x' },
    (agent) => agent.state(TO, 'x').set('x', ''),
  ],
  [NOBODY, { op: 'state', action: 'get', to: TO, owner: 'owner', name: 'x', key: 'x' }],
  [NOBODY, { op: 'state', action: 'list', task }],
  [NOBODY, { op: 'state', action: 'list', parent: { task, run: 'x' } }],
  [['quotas'], { op: 'quota', action: 'take', quota: { name: 'x' }, ticket: 't' }],
  [
    ASKERS,
    { op: 'schedule', action: 'set', name: 'x', to: TO, every: 86_400_000 },
    (agent) => agent.schedule('x', TO, '', { every: 86_400_000 }),
  ],
  [['publish', ...SUBSCRIBERS, ...READERS], { op: 'route', topic: 'x' }],
  [ALL, { op: 'agents' }, (agent) => agent.agents()],
  [ALL, { op: 'tasks' }, (agent) => agent.tasks()],
  [ALL, { op: 'schedules' }, (agent) => agent.schedules()],
];

/** These concern only the client's own connection, or what an operation above has given it. */
const OF_CONNECTION = [
  ...['hello', 'renew', 'ping', 'move', 'everywhere', 'unsubscribe', 'unfollow', 'put', 'fetch', 'done'],
  ...['reply', 'ack', 'nack', 'working', 'release', 'piece'],
];

describe('the table of rights', () => {
  let node: RunningNode;
  let owner: Agent;
  let address: string;

  before(async () => {
    const agents = Object.fromEntries(ALL.map((right) => [`filed-${right}`, GRANTS[right]]));
    node = await startSecured({
      shards: 2,
      dataDir: tempDir('table'),
      rightsFile: new ChangingFile({ agents }).path,
    });
    owner = await joinWith(node, 'owner', undefined, { mailbox: true });
    owner.on('message', () => 'heard');
    await owner.work('echo', ignore);
    const task = await owner.task(TO, '', { id: 'x' });
    await task.result();
    address = task.address;
  });
  // An admin removes it.
  beforeEach(() => owner.schedule('x', TO, '', { every: 86_400_000 }));
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  async function overHttp(token: string, route: string, query: string): Promise<string | undefined> {
    const [method, path] = route
      .replace(':task', address)
      .replace('/request/*', '/request/owner')
      .replace(/\/[:*][^/]*/, '/x')
      .split(' ');
    const headers = { authorization: `Bearer ${token}` };
    const response = await fetch(node.url.replace('ws', 'http') + path + query, { method, headers });
    if (response.ok) return void (await response.body?.cancel());
    const { code } = await response.json();
    // Another agent's schedule seems not to exist either.
    return code === 'UNKNOWN_SCHEDULE' && query === SCHEDULE ? 'FORBIDDEN' : code;
  }

  it('knows every route and every operation', () => {
    const routes = ROUTES.flatMap((route) =>
      ['GET', 'POST', 'DELETE']
        .filter((method) => method in route)
        .map((method) => `${method} ${route.path}`),
    );
    assert.deepEqual(Object.keys(HTTP).sort(), routes.sort());
    const known = new Set([...rowsFor('').map(([, { op }]) => op), ...OF_CONNECTION]);
    assert.deepEqual([...known].sort(), OPS.toSorted());
  });

  for (const source of ['token', 'filed'])
    for (const right of ALL)
      it(`holds for ${right} in the ${source === 'token' ? source : 'rights file'}`, async () => {
        const token = await tokenFor(`${source}-${right}`, source === 'token' ? GRANTS[right] : null);
        const wrong: string[] = [];
        const check = (what: string, allowed: Allowed, code: string | undefined): void => {
          if (allowed.includes(right) === REFUSALS.includes(code!) || code === 'BAD_JSON')
            wrong.push(`${what}: ${code ?? 'allowed'}`);
        };
        for (const [route, row] of Object.entries(HTTP)) {
          const [allowed, query] = (Array.isArray(row[0]) ? row : [row, '']) as [Allowed, string];
          check(route, allowed, await overHttp(token, route, query));
        }
        const client = await JsonClient.join(node.url, { token, agentId: `${source}-${right}` });
        for (const [allowed, operation] of rowsFor(address))
          check(JSON.stringify(operation), allowed, (await client.ask(operation)).code);
        await client.leave();
        await using agent = (await join(node.url, { token })).on('error', ignore);
        for (const [allowed, { op }, call] of rowsFor(address))
          if (call)
            check(
              `${op} of the SDK`,
              allowed,
              await call(agent).then(
                () => undefined,
                ({ code }) => code,
              ),
            );
        assert.deepEqual(wrong, []);
      });

  it('refuses a token to which nobody has granted rights, at each door', async () => {
    const token = await tokenFor('forgotten', null);
    const refusal = { code: 'UNAUTHORIZED', message: /Nothing grants rights/ };
    await assert.rejects(join(node.url, { token }), refusal);
    assert.equal(await overHttp(token, 'GET /v1/agents', ''), refusal.code);
    const client = await JsonClient.open(node.url);
    assert.equal((await client.ask({ op: 'hello', agentId: 'forgotten', token })).code, refusal.code);
  });
});
