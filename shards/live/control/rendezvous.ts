/** Lets all nodes choose the same home for a name without asking each other. */
import { hash } from 'node:crypto';

/** The node with the highest weight for `name` (rendezvous hashing, Thaler and Ravishankar, 1996). */
export function heaviest(name: string, nodes: readonly string[]): string {
  const weight = (node: string) => hash('sha256', `${node} ${name}`, 'hex');
  return nodes.reduce((best, node) => (weight(node) > weight(best) ? node : best));
}
