/** One load goes through each door of a node, and must move the same counters by the same amounts. */
import { isDeepStrictEqual } from 'node:util';
import type { Grant } from '../../lib/security/grant.js';
import { Encoding, OFFSET_LANE } from '../../lib/wire/frame.js';
import { FrameWriter } from '../../lib/wire/writer.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { RawAgent } from '../integration/broker/raw-agent.js';
import { DOORS } from '../integration/security/doors.js';
import { ADMIN, call, joinWith, jsonWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { fetchStream } from '../support/fetch-stream.js';
import type { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

type Counts = Record<string, number>;

const GRANT: Grant = { publish: ['open.**'], subscribe: ['open.**'], send: { agents: ['*'] } };
/** These depend on the machine, on the encoding, or on the shard that a client happens to reach. */
const UNCOMPARED = /seconds|bytes|batches|link_|route_lookups|samples|long_turns|http_requests/;
const CONNECTIONS = /^(?:dis)?connects$/;

describe('each door', () => {
  let node: RunningNode;
  let root: string;
  let clients = 0;
  const sockets: JsonClient[] = [];

  before(async () => {
    node = await startSecured({ dataDir: tempDir('doors'), history: ['open.past'] });
    root = await tokenFor('root', ADMIN);
  });
  afterEach(() => Promise.all([closeAgents(), ...sockets.splice(0).map((socket) => socket.leave())]));
  after(() => node.stop());

  /** All counters, summed over the workers. The key is the short name, followed by the values of other labels. */
  async function counters(): Promise<Counts> {
    const counts: Counts = {};
    const page = String((await call(node, root, 'GET /metrics')).body.text);
    for (const [, name, labels, value] of page.matchAll(/^flowbus_(\w+)_total\{(.*)\} (\S+)$/gm)) {
      const values = [...labels.matchAll(/(\w+)="(.*?)"/g)].filter(([, label]) => label !== 'worker');
      const key = [name, ...values.map((match) => match[2])].join(' ');
      if (!UNCOMPARED.test(name)) counts[key] = (counts[key] ?? 0) + Number(value);
    }
    return counts;
  }

  /** Runs `load`, and waits until exactly the `expected` counters have risen, apart from the `ignored` ones. */
  async function assertCounts(what: string, expected: Counts, ignored: RegExp, load: () => Promise<unknown>) {
    const before = await counters();
    await load();
    let risen: Counts = {};
    await until(
      () => `${what} to count ${JSON.stringify(expected)}, not ${JSON.stringify(risen)}`,
      async () => {
        const changes = Object.entries(await counters()).map(
          ([key, now]) => [key, now - (before[key] ?? 0)] as const,
        );
        risen = Object.fromEntries(changes.filter(([key, rise]) => rise !== 0 && !ignored.test(key)));
        return isDeepStrictEqual(risen, expected);
      },
    );
  }

  async function newClient() {
    const agentId = `client-${++clients}`;
    return { bus: node, agentId, token: await tokenFor(agentId, GRANT) };
  }

  const refused = (code: string): Counts => ({ [`errors ${code}`]: 1, protocol_errors: 1 });
  const lost = (code: string): Counts => ({ ...refused(code), publishes_refused: 1 });

  it('counts the same for the same publishes and subscriptions', async () => {
    const reader = await joinWith(node, 'reader');
    await reader.subscribe('open.live', () => {});
    await reader.subscribe('open.task', () => {}, { group: 'crew' });
    const loads = [
      [{ publish: 'open.live' }, { publishes: 1, 'routed unicast': 1, deliveries: 1 }],
      [{ publish: 'open.unheard' }, { publishes: 1, 'routed none': 1 }],
      [
        { publish: 'open.value', retain: true },
        { publishes: 1, 'routed none': 1 },
      ],
      [
        { publish: 'open.task', assured: true },
        { publishes: 1, assured_accepted: 1, mailbox_stored: 1, mailbox_deliveries: 1, mailbox_acks: 1 },
      ],
      [
        { publish: 'open.unheard', assured: true },
        { publishes: 1, ...lost('NO_MAILBOX') },
      ],
      [
        { publish: '_agent.nobody' },
        { publishes: 1, 'routed none': 1, 'dropped _agent no-agent': 1, ...refused('UNKNOWN_AGENT') },
      ],
      [{ publish: 'closed' }, lost('FORBIDDEN_TOPIC')],
      [{ publish: 'closed', assured: true }, lost('FORBIDDEN_TOPIC')],
      [{ subscribe: 'closed' }, refused('FORBIDDEN_TOPIC')],
      [{ subscribe: 'open.unkept', replay: true }, refused('HISTORY_UNAVAILABLE')],
    ] as const;
    for (const [attempt, expected] of loads)
      for (const door of ['the SDK', 'JSON', 'publish' in attempt ? 'HTTP' : 'an event stream'])
        await assertCounts(`${door} with ${JSON.stringify(attempt)}`, expected, CONNECTIONS, async () =>
          DOORS[door](await newClient(), attempt),
        );
  });

  it('counts a message with an unknown priority as refused', async () => {
    const raw = await RawAgent.join(node.url, { agentId: 'root', token: root });
    const json = await jsonWith(node, 'sloppy');
    const frame = new FrameWriter(1024).publish({
      topic: 'open.a',
      lane: 0,
      encoding: Encoding.text,
      payload: Uint8Array.of(120),
      sequence: 1,
      sender: raw.welcome!.sender,
      from: 'root',
    });
    frame[OFFSET_LANE] |= 7;
    const loads: Record<string, () => Promise<unknown>> = {
      binary: async () => raw.socket.send(frame),
      JSON: () => json.ask({ op: 'publish', topic: 'open.a', data: 'x', priority: 'soon' }),
      HTTP: () => call(node, root, 'POST /v1/publish/open.a?priority=soon', 'x'),
    };
    // Each door has its own code for this mistake.
    for (const [door, load] of Object.entries(loads))
      await assertCounts(door, { publishes_refused: 1, protocol_errors: 1 }, /^errors|connects/, load);
    raw.socket.close();
    await json.leave();
  });

  it('counts the same for a token that is not valid', async () => {
    const expected = { ...refused('UNAUTHORIZED'), tokens_refused: 1 };
    for (const door of ['the SDK', 'JSON', 'an event stream'])
      await assertCounts(door, expected, CONNECTIONS, async () =>
        DOORS[door]({ ...(await newClient()), token: 'wrong' }, { subscribe: 'open.a' }),
      );
  });

  it('counts the same for the messages that it delivers', async () => {
    const writer = await joinWith(node, 'writer');
    const subscribers: Record<string, (topic: string, replay?: number) => Promise<unknown>> = {
      'the SDK': async (topic, replay) =>
        (await joinWith(node, `sdk-${++clients}`)).subscribe(topic, () => {}, { replay }),
      JSON: async (pattern, replay) => {
        sockets.push(await jsonWith(node, `json-${++clients}`));
        return sockets.at(-1)!.ask({ op: 'subscribe', pattern, replay });
      },
      'an event stream': (topic, replay) =>
        fetchStream(
          `${node.url.replace('ws', 'http')}/v1/subscribe?pattern=${topic}&access_token=${root}${replay ? `&replay=${replay}` : ''}`,
        ),
    };
    for (let i = 0; i < 3; i++) await call(node, root, 'POST /v1/publish/open.past', 'x');
    await call(node, root, 'POST /v1/publish/open.last?retain=true', 'x');
    for (const [door, subscribe] of Object.entries(subscribers)) {
      const topic = `open.${++clients}`;
      await assertCounts(
        door,
        { publishes: 20, 'routed unicast': 20, deliveries: 20 },
        CONNECTIONS,
        async () => {
          await subscribe(topic);
          for (let i = 0; i < 20; i++) writer.publish(topic, i);
        },
      );
      await assertCounts(`a replay at ${door}`, { deliveries: 3, replays: 1, replayed: 3 }, CONNECTIONS, () =>
        subscribe('open.past', 3),
      );
      await assertCounts(`a last value at ${door}`, { deliveries: 1 }, CONNECTIONS, () =>
        subscribe('open.last'),
      );
    }
  });

  it('counts the end of each connection, whoever ends it', async () => {
    // The ends of earlier tests' connections must not count here.
    await until('all earlier connections to end', async () => {
      const { connects, disconnects } = await counters();
      return connects === disconnects;
    });
    const doors: Record<string, (agentId: string) => Promise<unknown>> = {
      binary: async (agentId) => RawAgent.join(node.url, { agentId, token: await tokenFor(agentId) }),
      JSON: (agentId) => jsonWith(node, agentId),
    };
    const expected = { connects: 2, disconnects: 2, agents_replaced: 1 };
    for (const [door, enter] of Object.entries(doors))
      await assertCounts(door, expected, /routed|publishes/, async () => {
        await enter(door);
        await (await jsonWith(node, door)).leave();
      });
  });
});
