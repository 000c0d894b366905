import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { BrokerConfig } from '../../../../../lib/config/index.js';
import type { Identity } from '../../../../../lib/security/identity.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { Movable, MovedAgent } from '../../../../../shards/serving/handover/movable.js';
import { nameOn } from '../../../../integration/broker/node.js';
import { until } from '../../../../support/until.js';
import type { Node } from '../../cluster.js';
import { Subscriber } from '../../two-shards.js';
import { answered, cluster, eachWithCluster, settingsOf } from '../cluster/mailbox-cluster.js';

const SECOND = 1000;
const YEAR = 365 * 86_400 * SECOND;
const NAME = nameOn(1, 'holder');

/** An agent with a token. It begins on shard 0, and belongs on shard 1. */
class Holder extends Subscriber implements Movable {
  readonly canMove = true;
  readonly told: string[] = [];
  session: Session;
  /** Runs while the socket is between two shards. */
  onTheWay = (): void => {};
  readonly #node: Node;

  constructor(node: Node, token: Partial<Identity>) {
    super();
    this.#node = node;
    const { guard, tokens } = node.shards[0];
    this.session = node.agentWith(this, NAME, 0).session;
    guard.grant(
      this.session,
      guard.rightsOf({ name: NAME, grant: {}, issuedAt: 1, expiresAt: null, ...token }),
    );
    tokens.watch(this.session);
  }

  warnOfExpiry(expiresIn: number): boolean {
    this.told.push(`expires in ${expiresIn}`);
    return true;
  }

  override close(code?: string | null): void {
    this.told.push(`${code}`);
  }

  freeze(): void {}

  async handOver(slot: number, agent: MovedAgent): Promise<void> {
    const { arrivals } = this.#node.shards[slot];
    this.onTheWay();
    this.session = arrivals.expecting(agent)!;
    arrivals.takeOver(this.session, this, agent);
  }
}

describe('TokenWatch', () => {
  eachWithCluster();
  const START = 1_800_000_000 * SECOND;
  let now: number;
  let node: Node;

  beforeEach(() => {
    now = START;
    mock.method(Date, 'now', () => now);
  });
  afterEach(() => mock.restoreAll());

  async function begin(life: number, token: Partial<Identity> = {}, config: Partial<BrokerConfig> = {}) {
    node = await cluster.add('a', 2, { ...settingsOf('a'), ...config });
    const holder = new Holder(node, { expiresAt: (START + life) / SECOND, ...token });
    await cluster.run();
    return holder;
  }

  /** Sets the clock to `time` after the start, and returns what the holder is told at the next check. */
  async function at(time: number, { told }: Holder): Promise<string[]> {
    now = START + time;
    for (const { tokens } of node.shards) tokens.check();
    await until('the end of the check', () => node.shards.every(({ exchange }) => exchange.chores.isIdle));
    return told.splice(0);
  }

  it('warns once a minute before an expiry that is years away, and closes after the grace', async () => {
    const life = 30 * YEAR;
    const holder = await begin(life);
    assert.deepEqual(await at(life - 61 * SECOND, holder), []);
    assert.deepEqual(await at(life - 60 * SECOND, holder), ['expires in 60000']);
    assert.deepEqual(await at(life + 9 * SECOND, holder), []);
    assert.deepEqual(await at(life + 10 * SECOND, holder), ['TOKEN_EXPIRED']);
  });

  it('leaves the grace for a renewal when the clock jumps past the expiry', async () => {
    const holder = await begin(3600 * SECOND);
    assert.deepEqual(await at(YEAR, holder), ['expires in 0']);
    assert.deepEqual(await at(YEAR + 9 * SECOND, holder), []);
    assert.deepEqual(await at(YEAR + 10 * SECOND, holder), ['TOKEN_EXPIRED']);
  });

  it('keeps a connection when the clock is set back after the warning', async () => {
    const holder = await begin(30 * SECOND);
    assert.deepEqual(await at(0, holder), ['expires in 30000']);
    assert.deepEqual(await at(-YEAR, holder), []);
    assert.deepEqual(await at(40 * SECOND, holder), ['TOKEN_EXPIRED']);
  });

  it('visits no session before a token is due', async () => {
    const holder = await begin(YEAR);
    const all = mock.method(node.shards[0].sessions, 'all');
    assert.deepEqual(await at(SECOND, holder), []);
    assert.equal(all.mock.callCount(), 0);
  });

  it('ends a token without the claim', async () => {
    const holder = await begin(SECOND, { grant: null }, { expiryGrace: 0 });
    assert.deepEqual(await at(SECOND, holder), ['expires in 0', 'TOKEN_EXPIRED']);
  });

  it('ends a token on the shard that its session was handed to', async () => {
    const holder = await begin(3600 * SECOND);
    assert.equal(await answered(node.shards[0].departures.rebalance(2)), 0);
    assert.equal(holder.session.agent.shard, 1);
    assert.deepEqual(await at(3590 * SECOND, holder), ['expires in 10000']);
    assert.deepEqual(await at(3610 * SECOND, holder), ['TOKEN_EXPIRED']);
  });

  it('ends a session that is revoked while it is between two shards', async () => {
    const holder = await begin(YEAR);
    holder.onTheWay = () => {
      for (const { tokens } of node.shards) tokens.revoke([[NAME, 2]]);
    };
    await answered(node.shards[0].departures.rebalance(2));
    assert.deepEqual([holder.session.agent.shard, holder.told], [1, ['TOKEN_REVOKED']]);
  });

  it('keeps a session whose token is newer than the revocation', async () => {
    const holder = await begin(YEAR, { issuedAt: 2 });
    node.shards[0].tokens.revoke([[NAME, 2]]);
    assert.deepEqual(await at(0, holder), []);
  });
});
