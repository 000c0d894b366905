/** Both ends are ours here. processes/negotiation.test.ts checks the records against OpenSSL's. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { keysOf } from '../../../../../shards/base/runtime/tls-keys.js';
import {
  MAX_PLAIN,
  RECORDS_PER_KEY,
  RecordCipher,
  RecordType,
  TlsRecords,
  type TlsState,
} from '../../../../../shards/base/runtime/tls-records.js';

const LABELS = ['CLIENT_RANDOM', 'CLIENT_TRAFFIC_SECRET_0', 'SERVER_TRAFFIC_SECRET_0'];
const SUITES = [
  ['TLSv1.3', 'TLS_AES_256_GCM_SHA384'],
  ['TLSv1.2', 'TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256'],
  ['TLSv1.2', 'TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256'],
] as const;

function seal(records: TlsRecords, text: string): Buffer {
  return records.seal([Buffer.from(text)], Buffer.alloc(records.roomFor(text.length)));
}

function open(records: TlsRecords, ...parts: Uint8Array[]): string {
  const bytes = Buffer.concat(parts);
  const out = Buffer.alloc(bytes.length + MAX_PLAIN);
  return out.toString('utf8', 0, records.open(bytes, out));
}

for (const [protocol, suite] of SUITES)
  describe(`TlsRecords with ${suite}`, () => {
    const isTls13 = protocol === 'TLSv1.3';

    /** `record` makes the client's next record, of any type. */
    function connection(count = 1) {
      const log = new Map(LABELS.map((label) => [label, [randomBytes(32), randomBytes(48)]]));
      const keys = keysOf({ protocol, suite, log, serverRandom: randomBytes(32) });
      keys.reading.count = keys.writing.count = count;
      const fresh = { maxPlain: MAX_PLAIN, unfinished: new Uint8Array(0), owesUpdate: false };
      const state: TlsState = { ...keys, ...fresh, input: 'open' };
      const mirror = structuredClone({ ...state, reading: keys.writing, writing: keys.reading });
      const cipher = new RecordCipher(keys.suite, mirror.writing);
      const record = (type: number, plain: ArrayLike<number>): Buffer => {
        const out = Buffer.alloc(cipher.overhead + plain.length);
        out.set(plain, cipher.offset);
        cipher.seal(type, out, 0, plain.length);
        return out;
      };
      return { state, server: new TlsRecords(state), client: new TlsRecords(mirror), record };
    }

    it('goes on in another process after any byte', () => {
      let { server, client } = connection();
      let text = '';
      for (const byte of Buffer.concat([seal(client, 'one '), seal(client, 'two')])) {
        text += open(server, Uint8Array.of(byte));
        assert.equal(open(client, seal(server, 'answer')), 'answer');
        server = new TlsRecords(structuredClone(server.leave()));
      }
      assert.equal(text, 'one two');
    });

    it('seals nothing once its keys have left', () => {
      const { server } = connection();
      server.leave();
      assert.deepEqual([seal(server, 'late').length, server.goodbye().length], [0, 0]);
    });

    it('gives no data from a record with any changed byte, nor from those behind it', () => {
      const size = seal(connection().client, 'data').length;
      for (let at = 0; at < size; at++) {
        const { server, client } = connection();
        const [before, changed] = [seal(client, 'before'), seal(client, 'data')];
        changed[at] ^= 1;
        assert.equal(open(server, before, changed, seal(client, 'x'.repeat(300))), 'before');
        assert.equal(server.input, 'broken', `byte ${at}`);
      }
    });

    it('refuses a record that is repeated, early, or its own', () => {
      for (const order of [
        [0, 0],
        [0, 2],
        [0, 3],
      ]) {
        const { server, client } = connection();
        seal(server, 'skipped');
        const records = [seal(client, 'a'), seal(client, 'b'), seal(client, 'c'), seal(server, 'own')];
        assert.equal(open(server, ...order.map((index) => records[index])), 'a');
        assert.equal(server.input, 'broken');
      }
    });

    it('refuses records that are too short, too long, empty for long, or a new handshake', () => {
      const inputs: ((record: ReturnType<typeof connection>['record']) => Uint8Array[])[] = [
        () => [Uint8Array.of(RecordType.data, 3, 3, 0, 1, 0)],
        () => [Uint8Array.of(RecordType.data, 3, 3, 0xff, 0xff)],
        (record) => [record(RecordType.data, Buffer.alloc(MAX_PLAIN + 1, 1))],
        (record) => Array.from({ length: 33 }, () => record(RecordType.data, [])),
        (record) => [record(RecordType.handshake, [1, 0, 0, 1, 0])],
        (record) => [record(RecordType.alert, [2, 20])],
      ];
      for (const inputOf of inputs) {
        const { server, record } = connection();
        assert.deepEqual([open(server, ...inputOf(record)), server.input], ['', 'broken'], `${inputOf}`);
      }
    });

    it('ends its input at the goodbye, and can still answer', () => {
      const { server, client } = connection();
      assert.equal(open(server, seal(client, 'last'), client.goodbye(), seal(client, 'late')), 'last');
      assert.deepEqual([server.input, open(client, seal(server, 'answer'))], ['ended', 'answer']);
    });

    it('counts records beyond 32 bits', () => {
      const { state, server, client } = connection(2 ** 32);
      const late = seal(client, 'late');
      const early = new TlsRecords({ ...state, reading: { ...state.reading, count: 0 } });
      assert.deepEqual([open(early, late), open(server, late)], ['', 'late']);
    });

    if (isTls13)
      it('changes a key before it is worn out', () => {
        const { state, server, client } = connection(RECORDS_PER_KEY - 1);
        const { key } = state.writing;
        assert.equal(open(client, seal(server, 'old '), seal(server, 'new')), 'old new');
        assert.notDeepEqual(state.writing.key, key);
      });
  });
