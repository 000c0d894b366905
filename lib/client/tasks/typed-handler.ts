/** The handler of a declared capability: its types, and the check of its input. */
import { FlowbusError } from '../../errors.js';
import type { Capability } from './capability.js';
import type { RunningTask, StepOptions, ToolOptions } from './running-task.js';
import type { EndedTurn, EndedTurnOptions, Turn, TurnOptions, Turns } from './turns.js';

/** Its return value is the result of the task. A throw fails the attempt. `TaskHandler<typeof declaration>` is a typed, durable one. */
export type TaskHandler<C = undefined> =
  C extends Capability<infer Sent, unknown, infer Input, infer Returned>
    ? TypedHandler<Sent, Input, Returned, true>
    : (task: RunningTask) => unknown;

export type TypedHandler<Sent, Input, Returned, IsDurable> = (
  task: [IsDurable] extends [true] ? DurableTask<Sent, Input, Returned> : PlainTask<Sent, Input, Returned>,
) => Returned | PromiseLike<Returned>;

interface TypedTask<Sent, Input, Returned> extends RunningTask {
  /** The input, as its schema has returned it. */
  readonly data: Input;
  turns(options: EndedTurnOptions): Promise<Turns<EndedTurn<Sent, Returned>>>;
  turns(options?: TurnOptions): Promise<Turns<Turn<Sent, Returned>>>;
}

/** The compiler quotes this text when a handler calls such a method. */
type NeedsDurable = (this: 'pass { durable: true } to work()', ...given: unknown[]) => never;

/** The task of a declared capability, in a handler without `durable`. */
export interface PlainTask<Sent, Input, Returned> extends TypedTask<Sent, Input, Returned> {
  step: NeedsDurable;
  tool: NeedsDurable;
  sleep: NeedsDurable;
  /** Only a type. It keeps a durable handler from being served without `durable`. */
  readonly '~durable'?: false;
}

/** The task of a declared capability, in a durable handler. */
export interface DurableTask<Sent, Input, Returned> extends TypedTask<Sent, Input, Returned> {
  step<T>(name: string, fn: Stored<[], T>, options?: StepOptions): Promise<T>;
  tool<T>(name: string, input: unknown, fn: Stored<[key: string], T>, options?: ToolOptions): Promise<T>;
  readonly '~durable'?: true;
}

/** A function whose result a checkpoint can hold. */
type Stored<Arguments extends unknown[], T> = ((...given: Arguments) => T | PromiseLike<T>) &
  NoInfer<(...given: Arguments) => Storable<T> | PromiseLike<Storable<T>>>;

/** Equals `T` if a checkpoint can hold it. A map or an instance of a class differs by its methods. */
// biome-ignore lint/suspicious/noConfusingVoidType: a step may return nothing
type Storable<T> = T extends Date | Uint8Array | string | number | boolean | null | void
  ? T
  : T extends ((...given: never[]) => unknown) | bigint | symbol
    ? never
    : unknown extends T
      ? T
      : { [Name in keyof T]: Storable<T[Name]> };

/** The handler never gets a misfit. */
export function withCheckedInput(to: Capability, handler: TaskHandler): TaskHandler {
  if (to.schemas.input === undefined || typeof handler !== 'function') return handler;
  return async (task) => {
    try {
      task.setData(await task.checkedInput(to));
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      if (error.code === 'SCHEMA_MISMATCH') return task.refuseInput(error);
      if (error.code === 'BAD_JSON') return task.fail(error);
      throw error;
    }
    return handler(task);
  };
}
