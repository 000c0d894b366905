/** A mailbox moves only after its archived tasks and its standby are copied, which can take minutes. */
import type { ClusterNode } from '../../lib/mesh.js';
import { counted } from '../../lib/telemetry/format.js';
import type { HttpClient } from './http-client.js';

/** Says which of the nodes `givers` still copies archived tasks or fills standbys. Null if none does, or if the cluster does not answer. */
export async function describeCopying(client: HttpClient, givers: readonly string[]): Promise<string | null> {
  const answer = await client.ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster').catch(() => null);
  for (const { node, archiveUncopied, cold } of answer?.nodes ?? []) {
    if (!givers.includes(node)) continue;
    if (archiveUncopied)
      return `${node} is copying the finished tasks of ${counted(archiveUncopied, 'mailbox', 'mailboxes')}, which can take minutes. Its log says if a node has no room for them`;
    if (cold)
      return `${node} is filling the standbys of ${counted(cold, 'large mailbox', 'large mailboxes')}`;
  }
  return null;
}
