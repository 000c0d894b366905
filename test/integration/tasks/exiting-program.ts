/** A worker that leaves handlers behind in the way that its second argument names. It prints whatever goes on too far. */
import { setTimeout as sleep } from 'node:timers/promises';
import Anthropic from '@anthropic-ai/sdk';
import OpenAI from 'openai';
import { connect, type RunningTask } from '../../../lib/client/index.js';
import { checkReplay } from '../../../ops/testing/index.js';
import { until } from '../../support/until.js';

const [url, way] = process.argv.slice(2);
const HOUR = 3_600_000;
const agent = await connect(url);
const wentOn = (): void => console.log('went on');

async function paid(): Promise<Response> {
  console.log('paid');
  return Response.json({});
}

/** Each call lies under a timer that only its end would clear. */
async function callAll(task: RunningTask): Promise<void> {
  const client = { apiKey: 'mock', baseURL: 'http://127.0.0.1:1/v1', fetch: task.fetchWith({ fetch: paid }) };
  const request = { model: 'm', max_tokens: 9, messages: [{ role: 'user' as const, content: 'Hello' }] };
  const ticker = setInterval(wentOn, HOUR);
  const calls = [
    new OpenAI(client).chat.completions.create(request, { signal: task.signal }),
    new Anthropic(client).messages.create(request),
    task.withQuota({ name: way, concurrency: 1 }, wentOn),
  ];
  await Promise.all(calls.map((call) => call.then(wentOn, wentOn))).finally(() => clearInterval(ticker));
}

if (way === 'checkReplay') {
  const ask = async (task: RunningTask): Promise<unknown> => {
    let timer = setTimeout(function tick() {
      timer = setTimeout(tick, 20);
    });
    return task.ask('Go on?').finally(() => clearTimeout(timer));
  };
  await agent.work(way, ask, { durable: true, suspendAfter: 0 });
  const task = await agent.task({ capability: way }, '');
  await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
  const stuck = Promise.withResolvers<void>();
  const hang = (): Promise<void> => new Promise(() => stuck.resolve());
  await agent.work(`${way}-stuck`, (one) => one.step('hang', hang, { timeout: HOUR }), { durable: true });
  await agent.task({ capability: `${way}-stuck` }, '');
  await stuck.promise;
  await checkReplay(agent, way, callAll);
} else {
  const begun = Promise.withResolvers<void>();
  const call = async (task: RunningTask): Promise<void> => {
    await task.step('last', () => begun.resolve());
    await callAll(task);
  };
  await agent.work(way, call, { durable: true });
  await agent.task({ capability: way }, '');
  await begun.promise;
  await agent.drain();
}
await agent.close();
// Meanwhile a handler's timer sets another.
await sleep(50);
console.log('closed');
