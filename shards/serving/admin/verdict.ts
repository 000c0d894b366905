/** Gathers the facts about all nodes, and has them judged. It asks no other node, because each sends its status unasked. */
import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import { type AdminScope, insideOf } from '../../../lib/security/admin-rights.js';
import { sampleOf } from '../../../lib/telemetry/damage-reports.js';
import type { FindingsPage } from '../../../lib/telemetry/finding.js';
import { findingsOfCluster } from '../../../lib/telemetry/verdict.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { type ClusterView, GATEWAY_SILENT } from './cluster-view.js';

interface Parts {
  readonly node: string;
  readonly exchange: Exchange;
  readonly cluster: ClusterView;
  readonly table: Pick<MailboxTable, 'inSlot' | 'named'>;
}

const OWN_ROW = {
  state: 'alive',
  since: 0,
  incarnation: 0,
  addresses: [],
  roundTrip: null,
  agents: 0,
  bytesIn: 0,
  bytesOut: 0,
} as const;

export class Verdict {
  readonly #parts: Parts;
  readonly #ownFacts: () => Partial<ClusterNode>;
  #reading: Promise<FindingsPage> | null = null;

  /** `ownFacts` describes this node without the help of a mesh engine. */
  constructor(parts: Parts, ownFacts: () => Partial<ClusterNode>) {
    this.#parts = parts;
    this.#ownFacts = ownFacts;
  }

  /** Concurrent callers share one reading, because anybody may ask `/readyz`. */
  read(): Promise<FindingsPage> {
    this.#reading ??= this.#nodes()
      .then((nodes) => ({ findings: findingsOfCluster(nodes), nodes }))
      .finally(() => {
        this.#reading = null;
      });
    return this.#reading;
  }

  /** For an admin of some topics: why work is refused, without the names of other mailboxes. */
  async readWithin(scope: AdminScope | undefined): Promise<FindingsPage> {
    const isInside = insideOf(scope);
    const isVisible = (name: string): boolean => {
      const pattern = this.#parts.table.named(name)?.notice.pattern;
      return pattern !== undefined && isInside(pattern);
    };
    const rows = (await this.read()).nodes.map((row) => ({
      ...row,
      obstacles: row.obstacles?.flatMap(({ code, mailboxes }) => {
        const names = mailboxes?.names.filter(isVisible);
        return names?.length === 0 ? [] : { code, mailboxes: names && sampleOf(names) };
      }),
    }));
    return { findings: findingsOfCluster(rows).filter(({ refuses }) => refuses), nodes: [] };
  }

  async #nodes(): Promise<readonly ClusterNode[]> {
    const { node, cluster, exchange } = this.#parts;
    const alone = (): ClusterNode => ({ node, ...OWN_ROW, ...this.#ownFacts() });
    if (!cluster.exists) return [alone()];
    try {
      return await exchange.chores.run(
        'counting stranded mailboxes',
        this.#withStranded(await cluster.nodes()),
      );
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return [{ ...alone(), trouble: GATEWAY_SILENT }];
    }
  }

  *#withStranded(nodes: readonly ClusterNode[]): Strides<readonly ClusterNode[]> {
    const { table, exchange } = this.#parts;
    // A node without a link reports nothing, not even its version.
    const away = nodes.filter(
      ({ state, version, givesUp }) => state !== 'alive' || version === undefined || givesUp,
    );
    if (away.length === 0) return nodes;
    const counts = new Map(away.map(({ node }) => [node, 0]));
    for (const ref of table.inSlot(exchange.settings.shards)) {
      const { node, kind, name } = ref.notice;
      if (counts.has(node) && kind !== 'copy' && table.named(name) === ref)
        counts.set(node, counts.get(node)! + 1);
      yield;
    }
    return nodes.map((row) => (counts.get(row.node) ? { ...row, stranded: counts.get(row.node) } : row));
  }
}
