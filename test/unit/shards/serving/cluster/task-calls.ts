/** Calls about the tasks of one capability, in a simulated cluster. */

import type { EventCall, TaskCall } from '../../../../../lib/wire/calls/tasks.js';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { type TaskAnswer, topicOfTarget } from '../../../../../lib/wire/task.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import type { ConsumeSpec } from '../../../../../shards/live/control/consume-spec.js';
import { carryOut, Store } from '../../../../../shards/stored/archive/store.js';
import { answerOf } from '../../../../../shards/tasks/forward.js';
import type { Node } from '../../cluster.js';
import { type Agent, answered, consume, settingsOf } from './mailbox-cluster.js';

export const MAILBOX = 'capability:ocr';
export const BODY = { encoding: Encoding.text, data: utf8('x') };

export function openArchive({ name, shards }: Node): void {
  const { dataDir } = settingsOf(name);
  for (const { archive } of shards) {
    const store = new Store({ dataDir, flushes: false });
    archive.open({ dataDir, log: { warn() {} }, runner: async (one) => carryOut(store, one) });
  }
}

export function work(agent: Agent, options: Partial<ConsumeSpec> = {}): Promise<number> {
  return consume(agent, 'ocr', topicOfTarget(MAILBOX), { kind: 'capability', ...options });
}

export async function call({ shards }: Node, name: string, what: TaskCall): Promise<TaskAnswer> {
  const { taskRouter, exchange } = shards[0];
  exchange.tick();
  const query = { mailbox: MAILBOX, caller: { name }, call: what, room: 65_536 };
  return answerOf(taskRouter.call.bind(taskRouter), query);
}

/** Resolves with the address. */
export async function submit(node: Node, id: string, key?: string): Promise<string> {
  const { task } = await answered(
    call(node, 'boss', { call: 'ask', to: MAILBOX, id, key, body: BODY, lane: 2 }),
  );
  return task.address;
}

export function step(node: Node, name: string, fields: Omit<EventCall, 'call'>): Promise<TaskAnswer> {
  return call(node, name, { call: 'step', ...fields });
}
