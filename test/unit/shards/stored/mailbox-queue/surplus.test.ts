import assert from 'node:assert/strict';
import { Consumer, findSurplus } from '../../../../../shards/stored/mailbox-queue/consumer.js';

describe('the surplus of a consumer', () => {
  function consumer(inFlight: number, prefetch = 256): Consumer {
    const made = new Consumer(1, 'c', prefetch);
    made.inFlight = inFlight;
    return made;
  }

  it('is requested from the busiest consumer, with an equal portion for each idle one', () => {
    const [some, most] = [consumer(5), consumer(90)];
    const found = findSurplus([some, consumer(0), most, consumer(0)], 0);
    assert.equal(found?.consumer, most);
    assert.equal(found?.count, 60);
  });

  it('is limited to the room of the idle consumers', () => {
    assert.equal(findSurplus([consumer(90), consumer(0, 2), consumer(0, 1), consumer(0, 0)], 0)?.count, 3);
  });

  it('may be a single message, which can wait behind work for another mailbox', () => {
    assert.equal(findSurplus([consumer(1), consumer(0)], 0)?.count, 1);
  });

  it('is not requested while no consumer is idle', () => {
    const full = consumer(0);
    full.block();
    assert.equal(findSurplus([consumer(9), consumer(1), consumer(0, 0), full], 0), null);
  });

  it('is requested only once from a consumer that does not answer', () => {
    const [silent, other, idle] = [consumer(9), consumer(4), consumer(0)];
    silent.surplus.ask(5);
    assert.equal(findSurplus([silent, other, idle], 0)?.consumer, other);
    other.surplus.ask(2);
    assert.equal(findSurplus([silent, other, idle], 0), null);
    silent.gave();
    assert.equal(findSurplus([silent, other, idle], 0), null);
  });

  it('is requested again after a full answer, but after a partial one only with new messages', () => {
    const [busy, idle] = [consumer(9), consumer(0)];
    const answer = (given: number): void => {
      busy.surplus.ask(2);
      for (let i = 0; i < given; i++) busy.surplus.gaveBack();
      busy.surplus.answered();
    };
    answer(2);
    assert.equal(findSurplus([busy, idle], 0)?.consumer, busy);
    answer(1);
    assert.equal(findSurplus([busy, idle], 0), null);
    busy.gave();
    assert.equal(findSurplus([busy, idle], 0)?.consumer, busy);
  });
});
