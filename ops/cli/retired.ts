/**
 * What `flowbus cluster retire` says of its outcome. The dead letters of a node of 0.4.0 do not move, so that node may
 * still be needed.
 */
import type { LetterPage } from '../../lib/dead-letter.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { counted } from '../../lib/telemetry/format.js';
import type { HttpClient } from './http-client.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const PAGE = 500;

export async function warnIfFailoverEnds(client: HttpClient, output: Output): Promise<void> {
  const answer = await client.ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster').catch(() => null);
  const [own, ...others] = answer?.nodes ?? [];
  const staying = others.filter(({ state, journal, retiring }) => state === 'alive' && journal && !retiring);
  if (own?.replicas === 2 && staying.length === 2)
    output.notice(
      'flowbus: only two nodes will be left, so failover ends: while either is down, no mailbox works',
    );
}

/** Returns null if the node, or one of its shards, does not list its dead letters. */
export async function countDeadLetters(client: HttpClient, node: string): Promise<number | null> {
  // The list covers the whole cluster. Letters and shards carry the name of their node after the first "@".
  const isHere = (id: string): boolean => id.slice(id.indexOf('@') + 1) === node;
  const query = new URLSearchParams({ limit: String(PAGE) });
  let count = 0;
  for (;;) {
    const page = await client.ask<LetterPage>('GET', '/v1/dead-letters', query).catch(() => null);
    if (page === null || page.missing?.some(isHere)) return null;
    count += page.letters.filter(({ id }) => isHere(id)).length;
    if (page.cursor === null) return count;
    query.set('cursor', page.cursor);
  }
}

export function describeRetired(node: string, deadLetters: number | null): string {
  if (deadLetters === 0) return 'the node has no mailboxes left: you can stop it now';
  const remains =
    deadLetters === null
      ? 'it may still keep dead letters'
      : `it still keeps ${counted(deadLetters, 'dead letter')}`;
  return (
    `the node has no mailboxes left, but ${remains}. ` +
    `"flowbus dlq ls" shows them with ids that end in @${escapeControl(node)}. ` +
    'Run "flowbus dlq replay" or "flowbus dlq purge" for them, and then stop the node'
  );
}
