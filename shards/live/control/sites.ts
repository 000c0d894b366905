/** Says how far apart nodes are, so that one fault takes as few members of a mailbox as possible. */
import type { NodeStatus } from '../../../lib/mesh.js';

/** Where a node runs. */
export type Site = Pick<NodeStatus, 'zone' | 'machine'>;

/** Another machine counts 1. A witness is compared with two nodes, and one other zone must outweigh both machines. */
const OTHER_ZONE = 3;

/** Returns only the fields that are set. */
export function siteOf({ zone, machine }: Site): Site {
  return { ...(zone !== undefined && { zone }), ...(machine !== undefined && { machine }) };
}

/** The candidates that are farthest from the `taken` sites, in their given order. */
export function farthest<T>(
  candidates: readonly T[],
  taken: readonly (Site | undefined)[],
  locate: (candidate: T) => Site | null | undefined,
): T[] {
  const distances = candidates.map((candidate) =>
    taken.reduce((sum, site) => sum + distance(site ?? {}, locate(candidate) ?? {}), 0),
  );
  const greatest = Math.max(...distances);
  return candidates.filter((_, i) => distances[i] === greatest);
}

function distance(a: Site, b: Site): number {
  return (differ(a.zone, b.zone) ? OTHER_ZONE : 0) + (differ(a.machine, b.machine) ? 1 : 0);
}

/** A node that names no zone or machine may share it with any other node. */
function differ(a: string | undefined, b: string | undefined): boolean {
  return a !== undefined && b !== undefined && a !== b;
}
