import assert from 'node:assert/strict';
import {
  Gate,
  type GateOptions,
  originAllowed,
} from '../../../../../../shards/serving/connections/http/gate.js';
import { readAll, TestApi } from './test-api.js';

function problem(host: string | undefined, options: Partial<GateOptions> = {}, origin?: string) {
  return new Gate({ host: '127.0.0.1', allowedOrigins: [], secured: false, ...options }).problem({
    host,
    origin,
  });
}

const FOREIGN = [
  undefined,
  '',
  'evil.example',
  'evil.example:8081',
  'localhost.evil.example',
  '127.0.0.1.evil.example',
  'localhost@evil.example',
  'evil.example#localhost',
  '192.168.0.7',
  '[fe80::1]',
  'x:port',
];

describe('Gate', () => {
  it('accepts a loopback name or address as the host', () => {
    for (const host of ['localhost', 'LOCALHOST:8081', '127.0.0.1:8081', '127.1.2.3', '[::1]:8081'])
      assert.equal(problem(host), null, host);
  });

  it('refuses any other host, and a missing one', () => {
    for (const host of FOREIGN) assert.equal(problem(host), 'FORBIDDEN_HOST', host);
  });

  it('checks each request, also after accepting another', () => {
    const gate = new Gate({ host: '127.0.0.1', allowedOrigins: [], secured: false });
    for (let i = 0; i < 2; i++) {
      assert.equal(gate.problem({ host: 'localhost:8081' }), null);
      for (const host of FOREIGN) assert.equal(gate.problem({ host }), 'FORBIDDEN_HOST', host);
    }
    assert.equal(
      gate.problem({ host: 'localhost:8081', origin: 'https://evil.example' }),
      'FORBIDDEN_ORIGIN',
    );
  });

  it('accepts the host that the broker listens on', () => {
    assert.equal(problem('box.lan:8081', { host: 'Box.lan' }), null);
    assert.equal(problem('[fd00::7]:8081', { host: 'fd00:0::7' }), null);
    assert.equal(problem('other.lan', { host: 'box.lan' }), 'FORBIDDEN_HOST');
    for (const host of ['0.0.0.0', '::']) {
      assert.equal(problem('192.168.0.7:8081', { host }), null);
      assert.equal(problem('[fd00::7]', { host }), null);
      assert.equal(problem('evil.example', { host }), 'FORBIDDEN_HOST');
    }
  });

  it('accepts the hosts of allowed origins', () => {
    const allowedOrigins = ['https://app.example:8443'];
    assert.equal(problem('app.example', { allowedOrigins }), null);
    assert.equal(problem('evil.example', { allowedOrigins }), 'FORBIDDEN_HOST');
    assert.equal(problem('evil.example', { allowedOrigins: ['*'] }), null);
  });

  it('accepts any host when tokens are required, but still checks the origin', () => {
    for (const host of FOREIGN) assert.equal(problem(host, { secured: true }), null, host);
    assert.equal(problem('localhost', { secured: true }, 'https://evil.example'), 'FORBIDDEN_ORIGIN');
  });

  it("accepts the broker's own page, under a host that the gate accepts", () => {
    assert.equal(problem('192.168.0.7:8081', { host: '0.0.0.0' }, 'http://192.168.0.7:8081'), null);
    assert.equal(problem('192.168.0.7:8081', { host: '0.0.0.0' }, 'http://192.168.0.7'), 'FORBIDDEN_ORIGIN');
    assert.equal(problem('evil.example', {}, 'http://evil.example'), 'FORBIDDEN_HOST');
    const gate = new Gate({ host: '0.0.0.0', allowedOrigins: [], secured: true });
    const from = (origin: string, site: string) =>
      gate.problem({ host: 'bus.example', origin, 'sec-fetch-site': site });
    assert.equal(from('https://bus.example', 'same-origin'), null);
    assert.equal(from('http://bus.example', 'cross-site'), 'FORBIDDEN_ORIGIN');
  });

  it('accepts its own page behind a proxy that replaces the host, if it requires tokens', () => {
    const from = (secured: boolean, site?: string) =>
      new Gate({ host: '127.0.0.1', allowedOrigins: [], secured }).problem({
        host: '127.0.0.1:8081',
        origin: 'https://ops.example',
        'sec-fetch-site': site,
      });
    assert.equal(from(true, 'same-origin'), null);
    for (const refused of [from(false, 'same-origin'), from(true, 'same-site'), from(true)])
      assert.equal(refused, 'FORBIDDEN_ORIGIN');
  });

  it('refuses requests embedded by other sites, and accepts a followed link', () => {
    const gate = new Gate({ host: '127.0.0.1', allowedOrigins: [], secured: false });
    const from = (site: string, mode: string) =>
      gate.problem({ host: 'localhost', 'sec-fetch-site': site, 'sec-fetch-mode': mode });
    assert.equal(from('cross-site', 'no-cors'), 'FORBIDDEN_ORIGIN');
    assert.equal(from('cross-site', 'navigate'), null);
    assert.equal(from('same-origin', 'cors'), null);
  });

  it('guards every route except the health checks', async () => {
    const server = await TestApi.open();
    for (const request of [
      'GET /v1/agents HTTP/1.0\r\n',
      'GET /metrics HTTP/1.1\r\nHost: evil.example\r\n',
      'GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: evil.example\r\n',
      'POST /v1/publish/a HTTP/1.1\r\nHost: evil.example\r\nContent-Length: 0\r\n',
    ]) {
      const socket = server.connect();
      socket.write(`${request}Connection: close\r\n\r\n`);
      assert.match(await readAll(socket), /^HTTP\/1\.1 403 .*"FORBIDDEN_HOST"/s);
    }
    assert.equal(server.published.length + server.api.streams.active.size, 0);
    await server.close();
  });
});

describe('originAllowed', () => {
  it('accepts programs, and pages of this machine', () => {
    for (const origin of [undefined, 'http://localhost:3000', 'http://127.0.0.1:8081', 'https://[::1]:8443'])
      assert.equal(originAllowed(origin, []), true, origin);
  });

  it('refuses other pages unless they are allowed', () => {
    for (const origin of [
      'https://evil.example',
      'http://localhost.evil.example',
      'http://127.0.0.1.evil.example',
      'chrome-extension://localhost',
      'null',
      '',
    ])
      assert.equal(originAllowed(origin, ['https://app.example']), false, origin);
    assert.equal(originAllowed('https://app.example', ['https://app.example']), true);
    assert.equal(originAllowed('https://any.example', ['*']), true);
  });
});
