/**
 * Lets several connections share tasks and schedules. A call with `as` acts in the name of that owner, and keeps the
 * rights and the limits of its connection.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { mayOwn } from '../../../lib/security/names.js';
import { keyOf } from '../../base/runtime/shared-numbers.js';
import type { Session } from '../../live/routing/session.js';
import { quoted } from './commands.js';
import type { ConnectionContext } from './context.js';

/** A reference has 32 bits, and a safe integer 53. */
const REFERENCES = 2 ** 32;
const INSTANCES = 2 ** 20;

export class Owner {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  /** The check hashes, so its outcome is kept until the token or the rights file changes. */
  #allowed: { readonly owner: string; readonly identity: unknown; readonly file: unknown } | undefined;
  #instance: number | undefined;

  constructor(context: ConnectionContext, session: Session) {
    this.#context = context;
    this.#session = session;
  }

  /** Returns `owner`. Throws FORBIDDEN unless the connection's token could connect under that name. */
  check(owner: string): string {
    const { guard, tokens } = this.#context;
    const identity = this.#session.identity!;
    const allowed = this.#allowed;
    if (allowed?.owner === owner && allowed.identity === identity && allowed.file === guard.file)
      return owner;
    if (!mayOwn(identity, owner))
      throw new FlowbusError(
        'FORBIDDEN',
        `The token was made for another agent than the owner ${quoted(owner)}. Make one with "flowbus token" for that name.`,
      );
    const named = { ...identity, name: owner };
    const refusal = tokens.revocations.refusal(named) ?? guard.rightsOf(named).admissionRefusal();
    if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
    this.#allowed = { owner, identity, file: guard.file };
    return owner;
  }

  /**
   * A home tells open reads apart by caller and tag, and all instances of an owner count their references from 1. So the
   * tag includes 20 bits of a hash of the agentId. If two collide, a follower merely reads again after its time limit.
   */
  tagOf(reference: number): number {
    this.#instance ??= keyOf(this.#session.agent.agentId) % INSTANCES;
    return this.#instance * REFERENCES + reference;
  }
}
