import assert from 'node:assert/strict';
import { aloneShard, FakeClient } from '../../fake-client.js';

describe('the state of a session', () => {
  it('reaches each part of the session that takes over', async () => {
    const { context } = aloneShard();
    const client = await FakeClient.join(context, 'twin');
    const session = context.sessions.byNumber(client.welcome!.sender)!;
    const sink = session.sink!;
    const carried = {
      heard: 1,
      delivered: 2,
      toldMissed: 3,
      taken: 4,
      unread: [{ missed: 5, delivered: 1 }],
      handed: 6,
      sendLimit: 7,
      overtakeLimit: 12,
      expedited: '_reply.a.1.b',
      isDraining: true,
      isBack: true,
      hearsOfDuplicates: true,
      confirms: true,
      readsStandIns: true,
      readsCompact: true,
      takesInvitations: true,
      hasTimedJobs: true,
    };
    const jobs = { lastJobAt: 8, lease: 9, first: 10, areMixed: true };
    const state = { ...session.state(), carried, behind: ['docs.*'], missed: 11, jobs };
    session.detach();
    session.takeOver(sink, state);
    assert.deepEqual(session.state(), state);
  });
});
