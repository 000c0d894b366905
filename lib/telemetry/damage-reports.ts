/** Describes what the data directories of a cluster have lost lately. Browsers load this file. */
import { type ClusterNode, DAMAGE_REPORTED_FOR, type MailboxSample } from '../mesh.js';
import { counted, showBytes, showDuration } from './format.js';

/** A sample names this many mailboxes. */
const MAX_NAMED = 20;

export interface DamageReport {
  readonly node: string;
  /** The other nodes have made up for all of it. */
  readonly isHealed: boolean;
  readonly message: string;
}

export function sampleOf(names: readonly string[], count = names.length) {
  return { count, names: names.slice(0, MAX_NAMED) };
}

export function showSample({ count, names }: MailboxSample): string {
  return `${counted(count, 'mailbox', 'mailboxes')} (${names.join(', ')}${count > names.length ? ', …' : ''})`;
}

export function damageReports(rows: readonly ClusterNode[], now: number): DamageReport[] {
  return [...journalReports(rows, now), ...archiveReports(rows)];
}

function archiveReports(rows: readonly ClusterNode[]): DamageReport[] {
  return rows.flatMap(({ node, archiveLosses }) => {
    if (archiveLosses === undefined) return [];
    const amounts = archiveLosses.map(({ mailbox, tasks }) => `${tasks} of ${mailbox}`).join(', ');
    const message = `The archive of ${node} has lost finished tasks that no other node had: ${amounts}. Their ids can run again. Check its disk. This report ends a day after the loss.`;
    return { node, isHealed: false, message };
  });
}

function journalReports(rows: readonly ClusterNode[], now: number): DamageReport[] {
  const damaged = rows.flatMap(({ node, replicas, damage }) =>
    damage === undefined || now - damage.at > DAMAGE_REPORTED_FOR ? [] : { node, replicas, damage },
  );
  // Only the node that goes on with a mailbox knows that no copy was whole.
  const healing = damaged.some(({ damage }) => damage.lost.count > 0)
    ? 'Other nodes have taken over, and report what they lack.'
    : 'The other nodes had whole copies.';
  return damaged.map(({ node, replicas, damage }) => {
    const { at, bytes, behind, lost } = damage;
    const amounts = [
      ...(bytes > 0 || behind === 0 ? [`${showBytes(bytes)} of its journals`] : []),
      ...(behind > 0 ? [`the writes of ${showDuration(behind)}`] : []),
    ];
    const isHealed = lost.count === 0 && replicas === 2;
    const outcome = isHealed
      ? `${healing} Check its disk.`
      : `No node had a whole copy${lost.count > 0 ? ` of ${showSample(lost)}` : ''}, so messages may be missing or come again. Submit missing work again, and check its disk. This report ends a week after the damage.`;
    const message = `${node} found damage at ${new Date(at).toISOString()}, and has lost ${amounts.join(' and ')}. ${outcome}`;
    return { node, isHealed, message };
  });
}
