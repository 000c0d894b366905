/** By default, a worker that encrypts runs only encrypted tasks, and one with trusted keys only signed tasks. */
import { FlowbusError } from '../../errors.js';
import { badOption } from '../checks.js';
import { PLAIN_TASK } from '../encryption/error-texts.js';
import { type Keyring, NO_KEYS } from '../signing/keyring.js';
import type { TaskHandler } from './typed-handler.js';

const UNSIGNED_TASK =
  'No key that the worker trusts has signed the task. Submit it with a signingKey, or let the worker pass allowUnsigned to work().';

export interface TrustOptions {
  /** An agent that encrypts also runs the tasks that are not encrypted. By default it refuses them. */
  allowPlain?: boolean | undefined;
  /** An agent with `trustedKeys` also runs the tasks that none of those has signed. By default it refuses them. */
  allowUnsigned?: boolean | undefined;
}

/** A refused task goes to the other workers first, because one of them may take it. Throws BAD_OPTION. */
export function withTrust(keyring: Keyring, options: TrustOptions, handler: TaskHandler): TaskHandler {
  for (const name of ['allowPlain', 'allowUnsigned'] as const)
    if (typeof (options[name] ?? false) !== 'boolean') throw badOption(name, options[name], 'true or false');
  const needsKey = keyring.encryption.encrypts && !options.allowPlain;
  const needsSignature = keyring.trustedFor !== NO_KEYS.trustedFor && !options.allowUnsigned;
  if (!needsKey && !needsSignature) return handler;
  return (task) => {
    const refuse = (problem: string) => task.refuseInput(new FlowbusError('FORBIDDEN', problem));
    if (needsKey && !task.encrypted) return refuse(PLAIN_TASK);
    if (needsSignature && !task.verified) return refuse(UNSIGNED_TASK);
    // Anybody can send bytes that only look encrypted. Reading them throws CANNOT_DECRYPT.
    if (needsKey) void task.payload;
    return handler(task);
  };
}
