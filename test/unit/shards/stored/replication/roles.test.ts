import assert from 'node:assert/strict';
import type { HomeRecord } from '../../../../../shards/live/control/consume-spec.js';
import {
  assertPossible,
  closedRole,
  Role,
  type RoleChange,
} from '../../../../../shards/stored/mailboxes/role.js';
import { ReplicationLog } from '../../../../../shards/stored/replication/replication-log.js';
import {
  decodeRequest,
  encodeRequest,
  type Request,
} from '../../../../../shards/stored/replication/requests.js';

const CHANGE: RoleChange = {
  mailbox: 'agent:a',
  epoch: 2,
  from: 'restoring',
  to: 'serving',
  cause: 'a vote',
};

describe('The roles of a home', () => {
  it('let every listed home close', () => {
    for (const role of Object.values(Role))
      if (!role.isClosed && role !== Role.restoring)
        assert.ok(role.next.includes(closedRole(role).name), role.name);
  });

  it('never let a closed home serve again', () => {
    assertPossible(CHANGE);
    assert.throws(() => assertPossible({ ...CHANGE, from: 'replaced' }), /replaced.*serving/);
  });
});

describe('The log of replication', () => {
  function open() {
    const [infos, errors]: object[][] = [[], []];
    const sink = {
      info: (fields: object) => infos.push(fields),
      error: (fields: object) => errors.push(fields),
    };
    return { infos, errors, log: new ReplicationLog(sink as never) };
  }

  it('has 200 changes and 5 refusals in ten seconds, and counts the rest', () => {
    const { infos, log } = open();
    for (let n = 0; n < 1000; n++) {
      log.changed(CHANGE);
      log.refused({ mailbox: 'agent:a', epoch: 2, peer: 'b', request: 'sync', cause: 'this node retires' });
      log.check(n);
    }
    log.check(10_000);
    log.changed(CHANGE);
    assert.deepEqual(infos.slice(205), [{ changes: 800, refusals: 995 }, CHANGE]);
  });

  it('reports an impossible change as an error, and does not throw', () => {
    const { errors, log } = open();
    log.changed({ ...CHANGE, from: 'removed' });
    assert.deepEqual(errors, [{ ...CHANGE, from: 'removed', code: 'INTERNAL' }]);
  });
});

describe('A request to a copy', () => {
  const record = { name: 'agent:a' } as HomeRecord;
  const update = { record, keeps: [1, 2], avoid: 'c', prefer: 'b', whole: 7 };
  const leases = [{ offset: 1, consumer: 'a' }];
  const forms: [Request, object][] = [
    [
      { kind: 'sync', ...update },
      { ...update, takesOver: false, isFresh: false },
    ],
    [
      { kind: 'takeOver', ...update, isFresh: true },
      { ...update, takesOver: true, isFresh: true },
    ],
    [
      { kind: 'passLeases', record, keeps: [], leases },
      { record, keeps: [], leases, avoid: null },
    ],
    [
      { kind: 'end', record },
      { record, keeps: null, avoid: null },
    ],
  ];
  for (const [request, encoded] of forms)
    it(`travels as in 0.5.0 if it is ${request.kind}`, () => {
      assert.deepEqual(encodeRequest(request), encoded);
      assert.deepEqual(decodeRequest(encodeRequest(request)), request);
    });
});
