/** How the calls of a `SharedState` reach the broker: in the name of an asker, or as part of an attempt. */
import { FlowbusError } from '../../errors.js';
import { Fields } from '../../wire/fields.js';
import {
  isWrite,
  nameAfterRetry,
  type StateAnswer,
  type StateCall,
  type StatePlace,
} from '../../wire/state.js';
import { ADDRESS_DIGITS } from '../../wire/task.js';
import { tenantFrom } from '../../wire/task-parser.js';
import type { Encryption } from '../encryption/encryption.js';
import type { Asker } from './asker.js';
import type { Attempt, WorkParts } from './attempt.js';
import { digestOf } from './digest.js';
import type { ServiceLine } from './on-behalf.js';
import { startOf } from './starting.js';
import type { StateLine } from './state.js';
import { nameOfCall } from './state-names.js';
import { StateWrites } from './state-writes.js';

export function lineOfAsker(
  line: ServiceLine,
  asker: Asker,
  encryption: Encryption,
  place: StatePlace,
  name: string,
): StateLine {
  const { to = '', task = '', tenant } = place;
  if (tenant !== undefined) tenantFrom(new Fields({ tenant }, 'BAD_OPTION', 'state'));
  const writes = StateWrites.of(line);
  const id = `${to}\n${task}\n${tenant ?? ''}\n${name}`;
  const send = (call: StateCall): Promise<StateAnswer> =>
    isWrite(call) && call.lock === undefined ? writes.write(id, call) : writes.send(call);
  return {
    place,
    encryption,
    run: (_verb, _what, work) => work({ token: asker.newName(), send }),
    poll: async (call, signal) => {
      await startOf(to);
      return line.service(call, { signal });
    },
  };
}

/** `untilEnd` rejects when the attempt ends. */
export function lineOfAttempt(
  attempt: Attempt,
  { taskLine: line, asker }: WorkParts,
  untilEnd: <T>(work: () => Promise<T>) => Promise<T>,
): StateLine {
  const { record, run, end, durable, encryption } = attempt;
  /** An `onQuestion` is never replayed. */
  const isReplayed = (): boolean => durable !== null && durable.scopes.around.at(-1)?.step !== null;

  const operate: StateLine['run'] = async (verb, what, work, value) => {
    let last: StateAnswer = {};
    const send = async (call: StateCall): Promise<StateAnswer> => {
      last = await line.service(call, { signal: end.signal });
      return last;
    };
    let result: unknown;
    if (!isReplayed()) result = await attempt.fetch(() => work({ token: asker.newName(), send }));
    else {
      const { steps, replay } = durable!;
      const name = nameOfCall(durable!, verb, what, () =>
        value ? digestOf(encryption.disguise(value)) : '',
      );
      const checkpoint = nameAfterRetry(replay.freshAt, name);
      // `createdAt` tells apart two tasks with one id, and `freshAt` lets a fresh retry write again.
      const token = record!.address.slice(0, ADDRESS_DIGITS) + digestOf(`${record!.createdAt} ${checkpoint}`);
      result = await steps.call({ name, fn: () => work({ token, checkpoint, send }) });
    }
    // Only now has the checkpoint taken the place of the receipt.
    StateWrites.of(line).forget(last);
    return result as never;
  };

  return {
    place: { parent: { task: record!.address, run } },
    encryption,
    run: (verb, what, work, value) => untilEnd(() => attempt.beforeResult(operate(verb, what, work, value))),
    poll: (call, signal) =>
      untilEnd(() => {
        if (isReplayed() && !durable!.scopes.isInStep)
          throw new FlowbusError(
            'BAD_OPTION',
            'A replay could not see the same changes. In a durable handler, watch a state inside task.step().',
          );
        const signals = [end.signal, signal ?? [], durable?.scopes.limit ?? []].flat();
        return line.service(call, { signal: AbortSignal.any(signals) });
      }),
  };
}
