/** Each way into the bus, behind one interface. An attempt resolves with `ok` or with the code of the refusal. */

import { randomUUID } from 'node:crypto';
import { type Agent, connect } from '../../../lib/client/index.js';
import { fetchStream } from '../../support/fetch-stream.js';
import { JsonClient } from '../../support/json-client.js';
import { type Bus, call, outcomeOf } from './secured.js';

export interface Client {
  readonly bus: Bus;
  readonly agentId: string;
  readonly token: string;
}

/** The topic may be an address. The payload is the name of the client. */
type Publishing = { publish: string; assured?: boolean; retain?: boolean };

export type Attempt =
  | Publishing
  | { subscribe: string; replay?: boolean; group?: string }
  | { hello: { agentType?: string; capabilities?: string[] } };

/** Resolves with null if the door has no such operation. */
export type Door = (client: Client, attempt: Attempt) => Promise<string | null>;

async function publishWithSdk(agent: Agent, attempt: Publishing): Promise<unknown> {
  const { publish: topic, assured, retain } = attempt;
  const [kind, name] = topic.split('.');
  const send = (options: object): unknown =>
    kind === '_agent'
      ? agent.send(name, agent.agentId, options)
      : kind === '_capability'
        ? agent.sendTo({ capability: name }, agent.agentId, options)
        : agent.publish(topic, agent.agentId, { ...options, retain });
  if (assured) return send({ assured });
  // A live publish reports its refusal as an event, ahead of the answer to the next call.
  const refused = new Promise((_, reject) => agent.on('error', reject));
  send({});
  return Promise.race([refused, agent.drained().then(() => agent.agents({ id: agent.agentId }))]);
}

const sdk: Door = ({ bus, agentId, token }, attempt) =>
  outcomeOf(
    connect(bus.url, { agentId, token, ...('hello' in attempt && attempt.hello) }).then(async (agent) => {
      try {
        if ('publish' in attempt) await publishWithSdk(agent, attempt);
        else if ('subscribe' in attempt)
          await agent.subscribe(attempt.subscribe, () => {}, {
            group: attempt.group,
            replay: attempt.replay ? 1 : undefined,
          });
      } finally {
        await agent.close();
      }
    }),
  );

const json: Door = async ({ bus, agentId, token }, attempt) => {
  const client = await JsonClient.open(bus.url, agentId);
  let answer = await client.ask({ op: 'hello', agentId, token, ...('hello' in attempt && attempt.hello) });
  if (answer.op === 'welcome' && 'publish' in attempt) {
    const { publish: topic, assured, retain } = attempt;
    answer = await client.ask({ op: 'publish', topic, data: agentId, assured, retain });
  } else if (answer.op === 'welcome' && 'subscribe' in attempt) {
    const { subscribe: pattern, replay, group } = attempt;
    answer = await client.ask({ op: 'subscribe', pattern, group, replay: replay ? 1 : undefined });
  }
  await client.leave();
  return answer.code ?? 'ok';
};

/** Subscribes with the hello itself. */
const jsonHello: Door = async (client, attempt) => {
  if (!('subscribe' in attempt) || attempt.group !== undefined || attempt.replay) return null;
  return json(client, { hello: { subscriptions: [attempt.subscribe] } as object });
};

const http: Door = async ({ bus, agentId, token }, attempt) => {
  if (!('publish' in attempt)) return null;
  const { publish: topic, assured = false, retain = false } = attempt;
  const query = `assured=${assured}&retain=${retain}${assured ? `&id=${randomUUID()}` : ''}`;
  const { body } = await call(bus, token, `POST /v1/publish/${topic}?${query}`, agentId);
  return (body.code as string | undefined) ?? 'ok';
};

const eventStream: Door = async ({ bus, token }, attempt) => {
  if (!('subscribe' in attempt) || attempt.group !== undefined) return null;
  const query = `pattern=${attempt.subscribe}&access_token=${token}${attempt.replay ? '&replay=1' : ''}`;
  const response = await fetchStream(`${bus.url.replace('ws', 'http')}/v1/subscribe?${query}`);
  if (!response.ok) return ((await response.json()) as { code: string }).code;
  await response.body?.cancel();
  return 'ok';
};

export const DOORS: Readonly<Record<string, Door>> = {
  'the SDK': sdk,
  JSON: json,
  'a JSON hello': jsonHello,
  HTTP: http,
  'an event stream': eventStream,
};
