import assert from 'node:assert/strict';
import { Route } from '../../../../../shards/live/routing/route.js';

describe('Route', () => {
  it('is one object for all topics without a subscriber', () => {
    assert.ok(Route.shared([], []).empty);
    assert.equal(Route.shared([], []), Route.shared([], []));
  });
});
