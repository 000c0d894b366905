import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders, request, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { ADMIN, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { FAR_HOST, type Tab, useBrowser } from './dashboard.js';

const LOGIN = { username: 'ops', password: 'word' };
const BASIC = `Basic ${btoa('ops:word')}`;

describe('the dashboard behind a proxy', function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;
  let proxy: Server;
  /** How often the proxy has asked for its password. A person sees a dialog each time. */
  let challenges: number;

  before(async () => {
    node = await startSecured({ shards: 1 }, { routes: OPS_ROUTES });
  });
  afterEach(async () => {
    await closeAgents();
    proxy.close().closeAllConnections();
  });
  after(() => node.kill());

  /** Serves the node under /bus. `changes` replaces headers, and removes those that are undefined. */
  async function visit(path: string, changes: IncomingHttpHeaders, needsPassword = true): Promise<Tab> {
    challenges = 0;
    proxy = createServer((req, res) => {
      const [, rest] = /^\/bus(?:\/|$)(.*)/.exec(req.url!) ?? [];
      if (rest === undefined) return res.writeHead(404).end();
      if (needsPassword && req.headers.authorization !== BASIC) {
        challenges++;
        return res.writeHead(401, { 'www-authenticate': 'Basic realm="ops"' }).end();
      }
      const headers = JSON.parse(JSON.stringify({ ...req.headers, ...changes }));
      const onward = request({ ...node.address, path: `/${rest}`, method: req.method, headers }, (answer) =>
        answer.pipe(res.writeHead(answer.statusCode!, answer.headers)),
      );
      res.on('close', () => onward.destroy());
      return req.pipe(onward.on('error', () => res.destroy()));
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    return open(`http://${FAR_HOST}:${(proxy.address() as AddressInfo).port}${path}`, {
      httpCredentials: LOGIN,
    });
  }

  async function signInAndWatch(tab: Tab): Promise<void> {
    await tab.signIn('wrong');
    await tab.sees('UNAUTHORIZED');
    await tab.signIn(await tokenFor('operator', ADMIN));
    await tab.go('Messages');
    await tab.tapping();
    const agent = await joinWith(node, 'robot');
    await tab.tapped(tab.page.getByText('robot.state'), () => agent.publish('robot.state', 'fine'));
    await tab.page.reload();
    await tab.sees(/^operator on/);
  }

  it('signs in and taps under /bus/, and asks only once for a password that the proxy passes on', async () => {
    await signInAndWatch(await visit('/bus/', {}));
    assert.equal(challenges, 1);
  });

  it('does the same under /bus, if the proxy removes its password', async () => {
    await signInAndWatch(await visit('/bus', { authorization: undefined }));
    assert.equal(challenges, 1);
  });

  it('prefers the entered token to a foreign one from the proxy', async () => {
    await signInAndWatch(await visit('/bus/', { authorization: 'Bearer foreign' }));
  });

  it('needs no sign-in if the proxy adds a valid token', async () => {
    const tab = await visit('/bus', { authorization: `Bearer ${await tokenFor('ann', ADMIN)}` });
    await tab.sees(/^ann on/);
  });
});
