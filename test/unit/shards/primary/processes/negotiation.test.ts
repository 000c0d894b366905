/** OpenSSL, as a client, talks to a socket that seals its own records. */
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { buffer, text } from 'node:stream/consumers';
import { type ConnectionOptions, connect, type TLSSocket } from 'node:tls';
import { type AdoptedSocket, asAdopted } from '../../../../../shards/base/runtime/read-buffer.js';
import { TlsRecords } from '../../../../../shards/base/runtime/tls-records.js';
import { Handshakes } from '../../../../../shards/primary/processes/handshakes.js';
import { Authority } from '../../../../support/certificates.js';
import { until } from '../../../../support/until.js';

const CIPHERS = [
  'TLS_AES_128_GCM_SHA256',
  'TLS_AES_256_GCM_SHA384',
  'TLS_CHACHA20_POLY1305_SHA256',
  'ECDHE-ECDSA-AES128-GCM-SHA256',
  'ECDHE-ECDSA-AES256-GCM-SHA384',
  'ECDHE-ECDSA-CHACHA20-POLY1305',
];

describe('a socket after its TLS handshake', () => {
  let ca: string;
  let server: Server;
  let port: number;
  let onSecure: (socket: Socket) => void;

  before(async () => {
    const authority = new Authority();
    ca = authority.ca;
    const handshakes = new Handshakes(60_000);
    handshakes.use({ ...authority.issue(), ticketKeys: randomBytes(48).toString('hex'), validities: [] });
    server = createServer({ pauseOnConnect: true, allowHalfOpen: true }, (socket) =>
      handshakes.begin(asAdopted(socket), (secure) => onSecure(secure)),
    );
    await once(server.listen(0, '127.0.0.1'), 'listening');
    port = (server.address() as AddressInfo).port;
  });
  after(() => server.close());
  beforeEach(() => {
    // The state is copied after each read, as in a move to another process.
    onSecure = (socket) =>
      socket.pipe(socket).on('data', () => {
        const adopted = socket as AdoptedSocket;
        adopted.tls = new TlsRecords(structuredClone(adopted.tls!.leave()));
      });
  });

  const dial = (options: ConnectionOptions = {}): TLSSocket =>
    connect({ host: '127.0.0.1', port, ca, ...options });

  for (const ciphers of CIPHERS)
    it(`echoes all that follows a full and a resumed handshake, with ${ciphers}`, async () => {
      const maxVersion = ciphers.startsWith('TLS_') ? 'TLSv1.3' : 'TLSv1.2';
      let session: Buffer | undefined;
      for (const size of [3_000_000, 1]) {
        const sent = randomBytes(size);
        const client = dial({ ciphers, maxVersion, session }).end(sent);
        const agreed = once(client, 'secureConnect').then(() => [
          client.getCipher().name,
          client.isSessionReused(),
        ]);
        client.once('session', (ticket) => {
          session = ticket;
        });
        assert.ok(sent.equals(await buffer(client)));
        assert.deepEqual(await agreed, [ciphers, size === 1]);
      }
    });

  it('keeps the output for a client that reads late, while it writes to another', async () => {
    const sent = [randomBytes(60_000), randomBytes(60_000)];
    const served: Socket[] = [];
    let writes = 0;
    onSecure = (socket) => {
      if (served.push(socket.resume()) === 2) socket.end(sent[1]);
      else for (writes = 0; socket.writableLength === 0; writes++) socket.write(sent[0]);
    };
    const late = dial();
    await until('the full socket', () => served.length === 1);
    assert.ok(sent[1].equals(await buffer(dial())));
    served[0].end();
    assert.ok(Buffer.concat(Array(writes).fill(sent[0])).equals(await buffer(late)));
  });

  it('closes the connection at a renegotiation', async () => {
    const accepted = Promise.withResolvers<Socket>();
    onSecure = accepted.resolve;
    const client = dial({ maxVersion: 'TLSv1.2' }).on('error', () => {});
    const [socket] = await Promise.all([accepted.promise, once(client, 'secureConnect')]);
    client.resume().renegotiate({}, () => {});
    assert.match((await once(socket, 'error'))[0].message, /damaged or not allowed/);
    client.destroy();
  });

  it('refuses a client that has only CBC', async () => {
    const ciphers = 'ECDHE-ECDSA-AES128-SHA256:ECDHE-ECDSA-AES256-SHA384:ECDHE-ECDSA-AES128-SHA';
    await assert.rejects(text(dial({ ciphers, maxVersion: 'TLSv1.2' })), /alert handshake failure/);
  });

  it('obeys a client that asks for small records and for new keys', async function () {
    // Node's client can ask for neither.
    if (!/^OpenSSL/.test(spawnSync('openssl', ['version'], { encoding: 'utf8' }).stdout ?? '')) this.skip();
    const client = spawn('openssl', [
      's_client',
      '-connect',
      `127.0.0.1:${port}`,
      '-maxfraglen',
      '512',
      '-msg',
    ]);
    let output = '';
    for (const stream of [client.stdout, client.stderr])
      stream.on('data', (chunk) => {
        output += chunk;
      });
    const say = async (line: string, answer: RegExp): Promise<void> => {
      client.stdin.write(`${line}\n`);
      await until(
        () => `${answer} in ${output.slice(-500)}`,
        () => answer.test(output),
      );
    };
    let answers = 0;
    onSecure = (socket) =>
      socket
        .on('data', () => socket.write(`${'x'.repeat(5000)} number ${++answers}\n`))
        .on('end', socket.end);
    try {
      await say('first', /number 1/);
      await say('K', /KEYUPDATE/);
      await say('second', /number 2/);
      assert.match(output, /<<< .*KeyUpdate/);
    } finally {
      client.kill();
      await once(client, 'close');
    }
  });
});
