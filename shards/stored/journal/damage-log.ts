/**
 * The file `damage` lists what a data directory has lost, one entry a line. Any process of the node may add one.
 *
 * The time of the latest finding tells the cluster which of the node's mailboxes and copies to distrust, see
 * control/placement.ts. So a finding must be in the file before anything relies on the damaged data.
 */
import { appendFileSync, existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { flushSync } from '../../../lib/flush.js';
import { DAMAGE_REPORTED_FOR, type NodeDamage } from '../../../lib/mesh.js';
import { sampleOf, showSample } from '../../../lib/telemetry/damage-reports.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { DamageEntry, Finding, Loss, OfFile } from '../../live/control/damage.js';
import { lineOf, valueIn } from './checked-lines.js';

const FILE = 'damage';

export class DamageLog {
  /** When the latest damage was found. 0 if there was none. */
  foundAt = 0;
  readonly #dataDir: string;
  readonly #log: Pick<NodeLog, 'error'>;
  readonly #entries: DamageEntry[] = [];

  constructor(dataDir: string, log: Pick<NodeLog, 'error'>) {
    this.#dataDir = dataDir;
    this.#log = log;
    const path = join(dataDir, FILE);
    if (existsSync(path)) this.learn(readFileSync(path, 'utf8').split('\n').flatMap(readEntry));
  }

  get entries(): readonly DamageEntry[] {
    return this.#entries;
  }

  /** Takes entries that another process has added. */
  learn(entries: readonly DamageEntry[]): void {
    for (const entry of entries) {
      if (this.#entries.some((known) => isDeepStrictEqual(known, entry))) continue;
      this.#entries.push(entry);
      if (entry.kind !== 'loss') this.foundAt = Math.max(this.foundAt, entry.at);
    }
  }

  /** Ignores a known finding, because each start meets the damage again until compaction has deleted its file. */
  found(finding: Finding): void {
    if (finding.kind !== 'older' && this.#knows(finding)) return;
    this.#log.error({ code: 'DATA_DAMAGED', ...finding }, describe(finding));
    this.#add(finding);
  }

  #knows({ kind, file, bytes }: OfFile): boolean {
    return this.#entries.some((one) => one.kind === kind && one.file === file && one.bytes === bytes);
  }

  /** These mailboxes go on without a whole copy. Call this even if there are none, so that the findings count as reported. */
  lost(slot: number, mailboxes: readonly string[]): void {
    const sample = sampleOf(mailboxes);
    this.#add({ kind: 'loss', slot, ...sample });
    if (sample.count === 0) return;
    const { bytes, behind } = this.report!;
    this.#log.error(
      { code: 'DATA_LOST', slot, bytes, behind, ...sample },
      `no node has a whole copy of ${showSample(sample)}, so messages may be missing or come again`,
    );
  }

  /** Whether damage that concerns the slot was found after `time`. */
  hasFoundSince(slot: number, time: number): boolean {
    return this.#entries.some((one) => one.kind !== 'loss' && one.at > time && (one.slot ?? slot) === slot);
  }

  /** When the slot last reported its losses, or 0. */
  reportedAt(slot: number): number {
    return this.#entries.findLast((one) => one.kind === 'loss' && one.slot === slot)?.at ?? 0;
  }

  get report(): NodeDamage | undefined {
    if (this.foundAt === 0) return undefined;
    const report = { at: this.foundAt, bytes: 0, behind: 0, lost: sampleOf([]) };
    for (const entry of this.#entries) {
      if (entry.at < this.foundAt - DAMAGE_REPORTED_FOR) continue;
      if (entry.kind === 'older') report.behind += entry.behind;
      else if (entry.kind !== 'loss') report.bytes += entry.bytes;
      else {
        const { names, count } = report.lost;
        report.lost = sampleOf([...new Set([...names, ...entry.names])], count + entry.count);
      }
    }
    return report;
  }

  #add(fields: Finding | Loss): void {
    const at = this.#entries.reduce((time, one) => Math.max(time, one.at + 1), Date.now());
    const line = lineOf({ ...fields, at });
    // The entry must equal what other processes read, and JSON drops the fields that are undefined.
    this.learn(readEntry(line));
    try {
      appendFileSync(join(this.#dataDir, FILE), line, { mode: 0o600, flush: true });
      flushSync(this.#dataDir);
    } catch {
      // The disk is full. The other processes still hear of the entry.
    }
  }
}

function describe(finding: Finding): string {
  if (finding.kind === 'older')
    return `the data directory is older than other nodes remember: it lacks the writes of ${Math.ceil(finding.behind / 1000)} s`;
  return `the disk has damaged the journal ${finding.file}: ${finding.bytes} bytes are ${finding.kind}`;
}

function readEntry(line: string): DamageEntry[] {
  const entry = valueIn(line);
  return entry === null ? [] : [entry as DamageEntry];
}
