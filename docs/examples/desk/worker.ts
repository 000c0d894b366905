import { createOpenAI } from '@ai-sdk/openai';
import { type ModelMessage, stepCountIs, streamText, tool } from 'ai';
import { connect, FlowbusError, type TaskHandler } from 'flowbus';
import { chat, digest, Order, refund, suggest } from './capabilities.ts';

const DAY = 86_400_000;
// These two stand in for your mail server and your payment provider.
const mail = (to: string, text: string) => console.log(`mail to ${to}: ${text}`);
function pay(order: string, euros: number, key: string): string {
  console.log(`paid ${euros} for ${order} as re_${order} (${key})`);
  return `re_${order}`;
}

const onChat: TaskHandler<typeof chat> = async (task) => {
  const earlier = (await task.turns()).flatMap(({ input, result }): ModelMessage[] => [
    { role: 'user', content: input },
    { role: 'assistant', content: result },
  ]);
  const answer = streamText({
    model: createOpenAI({ fetch: task.fetchWith({ name: 'reply', keepPrompts: true }) }).chat('gpt-5-mini'),
    system: 'You are the friendly support agent of a shop.',
    messages: [...earlier, { role: 'user', content: task.data }],
    stopWhen: stepCountIs(6),
    tools: {
      refund: tool({
        inputSchema: Order,
        execute: async (order) => (await (await task.subtask(refund, order)).result()).data,
      }),
    },
  });
  for await (const part of answer.fullStream) {
    if (part.type === 'error') throw part.error; // streamText does not throw by itself
    if (part.type === 'text-delta') task.write(part.text);
  }
  return answer.text;
};

const onRefund: TaskHandler<typeof refund> = async (task) => {
  const { order, euros } = task.data;
  await task.step('mail', async () =>
    mail(`manager@${task.tenant}.example`, await task.share({ answer: true })),
  );
  try {
    if ((await task.ask(`Refund ${euros} euros for order ${order}?`, { timeout: 2 * DAY })) !== 'yes')
      return 'declined';
  } catch (error) {
    if (error instanceof FlowbusError && error.code === 'TIMEOUT') return 'expired';
    throw error;
  }
  const payment = await task.tool('pay', task.data, (key) => pay(order, euros, key), { retry: true });
  const status = await task.promise(`payment/${payment}`, { timeout: 7 * DAY }); // from the webhook
  return status === 'succeeded' ? 'refunded' : 'failed';
};

// This stands in for a search of your help pages.
const onSuggest: TaskHandler<typeof suggest> = (task) => {
  console.log(`search for ${task.data}`);
  return /order/i.test(task.data) ? 'Help: Where is my order?' : '';
};

const onDigest: TaskHandler<typeof digest> = async (task) => {
  const to = `owner@${task.tenant}.example`;
  const count = async () =>
    (await agent.tasks({ to: chat, tenant: task.tenant!, since: Date.now() - DAY })).counts.done;
  const line = `${await task.step('count', count)} messages were answered.`;
  await task.step('mail', () => mail(to, line));
  await task.sleep('reminder', DAY);
  await task.step('remind', () => mail(to, 'Have you read the digest?'));
  return line;
};

// With the web servers' owner, and their token if they have one, the digest can list their tasks.
const agent = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { owner: 'web' });
const options = { durable: true, concurrency: 8, suspendAfter: 1000 } as const;
await agent.work(chat, onChat, options);
await agent.work(refund, onRefund, options);
await agent.work(suggest, onSuggest, options);
await agent.work(digest, onDigest, options);
process.once('SIGTERM', () => agent.drain({ timeout: 30_000 }).finally(() => agent.close()));
console.log('ready');
