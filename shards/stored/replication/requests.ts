/** The requests of a home to its copy. Each travels as a `consume` whose `CopyRequest` describes the fields. */
import type { CopyRequest, HomeRecord, Lease } from '../../live/control/consume-spec.js';

/** As `keeps`, this lets a copy keep the messages that its home lacks. */
export const KEEPS_ALL: readonly number[] = [0, Number.MAX_SAFE_INTEGER];

interface OfMailbox {
  readonly record: HomeRecord;
  readonly keeps: readonly number[];
}

export type Update = OfMailbox &
  Pick<CopyRequest, 'avoid' | 'prefer' | 'whole' | 'isRestarted' | 'asksForStandby' | 'seal'>;

export type Request =
  /** Creates the copy, or trims it to the home's messages. The home then sends those that are missing. */
  | ({ readonly kind: 'sync' } & Update)
  /** Names the consumers that hold jobs, before the home stops or hands over. */
  | ({ readonly kind: 'passLeases'; readonly leases: readonly Lease[] } & OfMailbox)
  /** The whole copy is to become the home. */
  | ({ readonly kind: 'takeOver'; readonly isFresh: boolean } & Update)
  /** The copy is no longer needed. */
  | { readonly kind: 'end'; readonly record: HomeRecord };

export function encodeRequest(request: Request): CopyRequest {
  if (request.kind === 'end') return { record: request.record, keeps: null, avoid: null };
  const { kind, ...fields } = request;
  if (kind === 'passLeases') return { ...fields, avoid: null };
  return { avoid: null, isFresh: false, ...fields, takesOver: kind === 'takeOver' };
}

export function decodeRequest({
  record,
  keeps,
  leases,
  takesOver,
  isFresh = false,
  ...rest
}: CopyRequest): Request {
  if (keeps === null) return { kind: 'end', record };
  if (leases !== undefined) return { kind: 'passLeases', record, keeps, leases };
  return takesOver
    ? { ...rest, kind: 'takeOver', record, keeps, isFresh }
    : { ...rest, kind: 'sync', record, keeps };
}

/** Why a node has refused a request. The node of a copy logs that itself, because its answer carries just a code. */
export interface Refusal {
  readonly mailbox: string;
  readonly epoch: number;
  /** The other node. */
  readonly peer: string;
  readonly request: Request['kind'] | 'standby';
  readonly cause: string;
}
