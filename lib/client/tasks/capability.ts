/** `capability()`: a declaration that types a task from its worker to its asker, and checks its input and result. */
import { FlowbusError } from '../../errors.js';
import { ENCODING_NAMES } from '../../wire/frame.js';
import { badOption, checkCallOptions } from '../checks.js';
import { checkCapability } from '../mailbox-options.js';
import { encodePayload, type Payload } from '../payload.js';
import type { CapabilityTarget } from '../requests/directory.js';
import { exactDataOf } from './bodies.js';

/** The part of Standard Schema (standardschema.dev) that flowbus uses. Zod, Valibot and ArkType implement it. */
export interface Schema<Given = unknown, Checked = Given> {
  readonly '~standard': {
    readonly types?: { readonly input: Given; readonly output: Checked } | undefined;
    readonly validate: (value: unknown) => Verdict<Checked> | Promise<Verdict<Checked>>;
    readonly jsonSchema?: { readonly input: (options: { target: 'draft-2020-12' }) => object };
  };
}

type Verdict<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/**
 * A target with types. The asker passes a `Sent` and gets a `Result`. The handler gets an `Input` and gives a
 * `Returned`. These pairs differ only where a schema has defaults or transforms.
 */
export interface Capability<Sent = unknown, Result = unknown, Input = Sent, Returned = Result>
  extends CapabilityTarget {
  readonly schemas: {
    readonly input?: Schema<Sent, Input> | undefined;
    readonly result?: Schema<Returned, Result> | undefined;
  };
}

/**
 * An agentId or a capability, with or without types. Calls take this in place of overloads, whose errors would name the
 * wrong argument. `Declared` stays `unknown` for a target without types.
 */
export type Target<Sent, Result = unknown, Returned = unknown, Declared = unknown> =
  | string
  | (CapabilityTarget & { readonly schemas?: Capability<Sent, Result, unknown, Returned>['schemas'] } & {
      readonly schemas?: Declared;
    });

export type IfDeclared<Declared, Then, Else> = NoInfer<unknown extends Declared ? Else : Then>;

/** The payload for a capability whose askers pass a `Sent`. */
export type PayloadFor<Sent> = NoInfer<unknown extends Sent ? Payload : Sent>;

export type Part = 'input' | 'result';

/** An error names at most so many fields. */
const MAX_ISSUES = 5;

/**
 * Declares a capability for `work()`, `task()`, `subtask()`, `schedule()` and `turns()`. With schemas, values are checked
 * too: a misfit gives SCHEMA_MISMATCH. Throws BAD_OPTION.
 *
 * @example
 * const risk = capability('risk', { input: Order, result: z.object({ score: z.number() }) });
 * const add = capability<[number, number], number>('add');
 */
export function capability<Sent = unknown, Result = unknown, Input = Sent, Returned = Result>(
  name: string,
  schemas: Capability<Sent, Result, Input, Returned>['schemas'] = {},
): Capability<Sent, Result, Input, Returned> {
  checkCallOptions(schemas, ['input', 'result']);
  for (const [part, schema] of Object.entries(schemas))
    if (schema !== undefined && typeof schema?.['~standard']?.validate !== 'function')
      throw badOption(part, schema, 'a Standard Schema, such as one of Zod, Valibot or ArkType');
  return { capability: checkCapability(name), schemas };
}

export function isDeclared(target: unknown): target is Capability {
  return typeof (target as Capability | null | undefined)?.schemas === 'object';
}

/**
 * Returns the value as the schema gives it back, or throws SCHEMA_MISMATCH. Only an async schema gives a promise, so
 * that tasks keep the order of their calls.
 */
export function checkValue(to: Capability, part: Part, value: unknown): unknown {
  const verdict = to.schemas[part]?.['~standard'].validate(value) ?? { value };
  const settle = (settled: Verdict<unknown>): unknown => {
    if (settled.issues === undefined) return settled.value;
    const issues = settled.issues.slice(0, MAX_ISSUES).map((issue) => showIssue(part, issue));
    throw new FlowbusError(
      'SCHEMA_MISMATCH',
      `The ${part} does not fit the schema of ${to.capability}. ${issues.join('; ')}`,
    );
  };
  return 'then' in verdict ? Promise.resolve(verdict).then(settle) : settle(verdict);
}

/** Checks the payload as it will arrive: a date passes `z.date()` here, but reaches the worker as text. See `checkValue`. */
export function checkInput(to: unknown, payload: Payload): Promise<unknown> | undefined {
  if (!isDeclared(to) || to.schemas.input === undefined) return undefined;
  const { bytes, encoding } = encodePayload(payload);
  const outcome = checkValue(
    to,
    'input',
    exactDataOf({ encoding: ENCODING_NAMES[encoding], payload: bytes }),
  );
  return outcome instanceof Promise ? outcome : undefined;
}

function showIssue(part: Part, { path = [], message }: Issue): string {
  const keys = path.map((step) => String(typeof step === 'object' ? step.key : step));
  return `${[part, ...keys].join('.')}: ${message}`;
}

/** The JSON Schema of the input, for the directory. A library may offer none, and some schemas have none. */
export function jsonSchemaOf({ schemas }: Capability): object | undefined {
  try {
    return schemas.input?.['~standard'].jsonSchema?.input({ target: 'draft-2020-12' });
  } catch {
    return undefined;
  }
}
