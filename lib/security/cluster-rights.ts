/**
 * Says whether the rights of a cluster count. A node trusts the messages and queries of the others, so one node
 * with weaker rules lets a client past the rules of all. Browsers load this file.
 */
import type { ClusterNode, NodeRights } from '../mesh.js';

/**
 * `unknown`: the node has no link, so it has not reported. `open`: it requires no tokens. `other-file`: its
 * rights file is not that of the node that was asked. `other-admin-rule`: it runs 0.5.0 with `adminNeedsClaim: false`.
 */
export type RightsProblem = 'unknown' | 'open' | 'other-file' | 'other-admin-rule';

export interface ClusterRights {
  /** All running nodes require tokens, and apply the same rules. */
  readonly enforced: boolean;
  readonly problems: readonly { readonly node: string; readonly problem: RightsProblem }[];
}

/** `nodes` begins with the node that was asked. */
export function rightsOfCluster(nodes: readonly ClusterNode[]): ClusterRights {
  const own = nodes.at(0)?.rights;
  const problems = nodes
    .filter(({ state }) => state === 'alive' || state === 'suspect')
    .flatMap((one) => problemsOf(one, own).map((problem) => ({ node: one.node, problem })));
  return { enforced: problems.length === 0, problems };
}

function problemsOf({ rights }: ClusterNode, own: NodeRights | undefined): RightsProblem[] {
  if (rights === undefined || own === undefined) return ['unknown'];
  const problems: RightsProblem[] = [];
  if (!rights.tokens) problems.push('open');
  if (rights.file !== own.file) problems.push('other-file');
  if (rights.tokens && !rights.adminNeedsClaim) problems.push('other-admin-rule');
  return problems;
}
