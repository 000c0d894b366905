/** A durable handler with three unnamed prompts, a tool and a subtask, of which a deploy may change any. */
import type { RunningTask } from '../../lib/client/index.js';
import { FORMATS } from './model-answers.js';

export const PROMPTS = [
  'Summarize this complaint for the manager.',
  'You judge refunds for Acme. Refund at most 50 euros, and explain your decision.',
  'Write a friendly reply to the customer.',
];

export interface Code {
  readonly prompts?: readonly string[];
  readonly payment?: object;
  readonly letter?: object;
  /** The capability of its subtask. */
  readonly mail?: string;
}

/** The answer uses `tokens` input tokens. */
export async function chat(
  task: RunningTask,
  prompt: string,
  { tokens = 100, ...options }: { name?: string; keepPrompts?: boolean; tokens?: number } = {},
): Promise<void> {
  const turn = { model: 'mini', tool: '', calls: [], text: 'Done.', includesUsage: true };
  const usage = { prompt_tokens: tokens, completion_tokens: 10 };
  const fetch = async () => Response.json({ ...FORMATS['/chat/completions'](turn).whole, usage });
  const messages = [
    { role: 'system', content: prompt },
    { role: 'user', content: 'My parcel is broken.' },
  ];
  const body = JSON.stringify({ model: 'mini', messages });
  const response = await task.fetchWith({ ...options, fetch })('http://127.0.0.1/v1/chat/completions', {
    method: 'POST',
    body,
  });
  if (!response.ok) throw new Error(await response.text());
  await response.text();
}

/** It ends with a question. */
export async function review(task: RunningTask, code: Code): Promise<void> {
  const { prompts = PROMPTS, mail = 'mail', payment = { iban: 'DE02', amount: 50 } } = code;
  for (const prompt of prompts) await chat(task, prompt, { keepPrompts: true });
  await task.tool('pay', payment, () => ({ at: new Date(0), receipt: new Uint8Array(3) }));
  await (await task.subtask({ capability: mail }, code.letter ?? { to: 'Ann', subject: 'Sorry' })).result();
  await task.ask('Close it?');
}
