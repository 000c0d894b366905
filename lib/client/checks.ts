/** Checks for options, and the error texts that users see when one is wrong. */
import { describe, FlowbusError } from '../errors.js';
import { agentIdProblem } from '../topics/topic.js';
import { LANE_NORMAL, LANES } from '../wire/frame.js';

export function badOption(name: string, value: unknown, allowed: string): FlowbusError {
  return new FlowbusError('BAD_OPTION', `${name} is ${show(value)}, but must be ${allowed}.`);
}

/** Formats a value as source code, shortened to fit an error message. */
function show(value: unknown): string {
  if (typeof value === 'function') return 'a function';
  if (typeof value === 'bigint' || typeof value === 'symbol') return String(value);
  let text: string;
  try {
    text = typeof value === 'number' ? String(value) : (JSON.stringify(value) ?? String(value));
  } catch {
    text = 'an object that JSON cannot express';
  }
  return text.length > 60 ? `${text.slice(0, 57)}...` : text;
}

export function checkInteger(name: string, value: unknown, least: number, greatest: number): number {
  if (!Number.isInteger(value) || (value as number) < least || (value as number) > greatest) {
    throw badOption(name, value, `a whole number from ${least} to ${greatest}`);
  }
  return value as number;
}

/** The lane of a priority. Throws BAD_OPTION. */
export function laneOf(priority: unknown): number {
  switch (priority) {
    case 'critical':
      return 0;
    case 'high':
      return 1;
    case 'normal':
      return LANE_NORMAL;
    case 'low':
      return 3;
    case 'background':
      return 4;
    default:
      throw badOption('priority', priority, `one of ${LANES.join(', ')}`);
  }
}

/** Whether the options ask for packing. Throws BAD_OPTION. */
export function compressOf({ compress = false }: { compress?: unknown }): boolean {
  if (typeof compress !== 'boolean') throw badOption('compress', compress, 'true or false');
  return compress;
}

/** Throws BAD_OPTION unless `value` is a valid agentId. Agent types follow the same rule. */
export function checkAgentId(name: string, value: unknown): string {
  const problem = typeof value === 'string' ? agentIdProblem(value) : 'it is not a string';
  if (problem !== null) throw badOption(name, value, `one topic level of 1 to 64 bytes (${problem})`);
  return value as string;
}

/** Throws BAD_OPTION if `value` has a field that is not in `names`, which is usually a typo. */
export function checkNames(prefix: string, value: object, names: readonly string[]): void {
  // This runs for every call with options. `for…in` takes 10 ns for a few, where a list of keys would take
  // 20.
  for (const name in value) {
    if (!names.includes(name) && Object.hasOwn(value, name)) {
      throw new FlowbusError(
        'BAD_OPTION',
        `There is no option ${prefix}${name}; options are ${names.join(', ')}.`,
      );
    }
  }
}

/** Like `checkNames`, but first checks that `options` is an object. */
export function checkCallOptions(options: unknown, names: readonly string[]): void {
  if (typeof options !== 'object' || options === null) throw badOption('options', options, 'an object');
  checkNames('', options, names);
}

export function asFlowbusError(error: unknown): FlowbusError {
  if (error instanceof FlowbusError) return error;
  return new FlowbusError('BAD_OPTION', describe(error), { cause: error });
}
