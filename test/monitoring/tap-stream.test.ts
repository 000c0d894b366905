/** A socket buffers megabytes, which a real tap needs many seconds to fill. So this test corks the socket instead. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { withoutToken } from '../../lib/security/identity.js';
import { Rights } from '../../lib/security/rights.js';
import { NO_RIGHTS_FILE } from '../../lib/security/rights-file.js';
import type { TappedMessage } from '../../lib/telemetry/tap.js';
import type { Answer, Query } from '../../shards/live/control/query.js';
import type { ConnectionContext } from '../../shards/serving/connections/context.js';
import { serveTap } from '../../shards/serving/connections/http/tap.js';
import { TapReader } from '../support/tap-reader.js';
import { until } from '../support/until.js';

const LARGE = { topic: 'a', payload: { data: 'x'.repeat(40_000) } } as TappedMessage;
const POLLS = 6;

describe('the stream of a tap', () => {
  it('buffers a bounded amount for a reader that hangs, and then counts what it lost', async () => {
    const waiting: TappedMessage[] = [];
    let isClosed = false;
    const rights = new Rights(withoutToken(null), NO_RIGHTS_FILE, false);
    const all = async ({ wanted }: Query<'tap'>): Promise<Answer<'tap'>> => {
      isClosed = wanted === null;
      return {
        op: 'tap',
        sample: { messages: waiting.splice(0, 1), leftOut: 0, missing: [] },
        replyPrefix: null,
      };
    };
    const context = { queries: { all }, guard: { rightsOf: () => rights }, authorise: null };
    let response!: ServerResponse;
    const server = createServer((req, res) => {
      response = res;
      const call = { req, res, rights, rest: '', query: new URLSearchParams(), answered: () => {} };
      void serveTap(call, context as unknown as ConnectionContext);
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const tap = await TapReader.open(`ws://127.0.0.1:${(server.address() as AddressInfo).port}`, '');
    try {
      response.socket!.cork();
      waiting.push(...Array(POLLS).fill(LARGE));
      await until('the polls', () => waiting.length === 0);
      assert.ok(response.writableLength < 100_000, `${response.writableLength} bytes wait`);
      response.socket!.uncork();
      await tap.accountsFor(POLLS);
      assert.ok(tap.leftOut >= POLLS - 3);
    } finally {
      await tap.close();
      server.close();
      server.closeAllConnections();
    }
    await until('the query that closes the tap', () => isClosed);
  });
});
