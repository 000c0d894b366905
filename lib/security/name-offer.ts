/** A broker that refuses an agentId offers the right names in the `details` of its error. Runs in browsers too. */
import { FlowbusError } from '../errors.js';

/** The usual name comes first. */
export function offerOf(agentIds: readonly string[], remark?: string): FlowbusError {
  const advice = `Connect with the agentId ${agentIds.join(' or ')}${remark === undefined ? '' : ` (${remark})`}`;
  return new FlowbusError('UNAUTHORIZED', `the token was made for another agent. ${advice}`, {
    details: { agentIds },
  });
}

/** The names that `error` offers. Empty for any other error. */
export function namesIn(error: unknown): readonly string[] {
  return (error instanceof FlowbusError && error.details?.agentIds) || [];
}

/** The offered name that is `agentId` with the digest of the subject. */
export function completionIn(error: unknown, agentId: string): string | undefined {
  return namesIn(error).find((name) => name.slice(0, name.lastIndexOf('~') + 1) === `${agentId}~`);
}
