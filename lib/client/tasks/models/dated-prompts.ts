/** An unnamed request that holds today's date changes overnight, which stops its task. Tests rarely last that long. */
import type { Emitter } from '../../events.js';

const MESSAGE =
  "A request to an LLM holds today's date. If it comes from the clock, the task stops when it is replayed on another day. Read the clock with task.now(), or name the conversation with task.fetchWith({ name }).";

const warned = new WeakSet<object>();
let today = { date: '', forms: [''] };

/** Warns once for each agent. */
export function warnIfDated(body: string, events: Pick<Emitter, 'warning'>): void {
  if (warned.has(events)) return;
  const now = new Date();
  const date = `${now.toDateString()} ${now.getUTCDate()}`;
  if (date !== today.date)
    today = { date, forms: [now.toISOString().slice(0, 10), now.toDateString(), now.toLocaleDateString()] };
  if (!today.forms.some((form) => body.includes(form))) return;
  warned.add(events);
  events.warning({ code: 'DATED_PROMPT', message: MESSAGE }, true);
}
