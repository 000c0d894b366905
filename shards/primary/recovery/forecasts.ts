/** Samples the node once a minute, keeps its trends in the file `trends.json`, and reports what they foretell. */
import type { StatsFs } from 'node:fs';
import { readFile, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import type { BrokerConfig } from '../../../lib/config/index.js';
import { replaceFile } from '../../../lib/flush.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { Finding } from '../../../lib/telemetry/recovery.js';
import type { CapabilityUsage, Usage, WorkTimes } from '../../base/telemetry/usage.js';
import { addTimes } from './slowing.js';
import { addSample, findingsOf, type Level, type Trends } from './trends.js';

/** A crash loses at most so many samples. */
const SAMPLES_PER_SAVE = 10;

export interface Gauges {
  /** Of each shard that has run. Null while one of them has none. */
  readonly usages: () => Usage[] | null;
  /** The fraction of the node's limit of connections that is in use. */
  readonly connections: () => number;
}

export interface ForecastParts {
  readonly config: Pick<BrokerConfig, 'node' | 'dataDir' | 'journalSize' | 'recovery'>;
  /** Milliseconds between two samples. */
  readonly interval: number;
  /** Gets all open warnings after each sample. */
  readonly report: (findings: Finding[]) => void;
  readonly log: NodeLog;
}

/** The room that the archive may still take counts as used. Its growth stops at its limit, and so is no trend of the disk. */
export function diskLevel(
  disk: Pick<StatsFs, 'blocks' | 'bavail' | 'frsize'>,
  archive: Usage['archive'],
): number {
  const reserved = archive ? Math.max(0, archive.limit - archive.bytes) : 0;
  return disk.blocks === 0 ? 0 : 1 - (disk.bavail - reserved / disk.frsize) / disk.blocks;
}

export class Forecasts {
  readonly #parts: ForecastParts;
  /** Null without a data directory. */
  readonly #path: string | null;
  #trends: Trends = { levels: [], paces: [] };
  /** By capability: what the shards had counted at the last sample. */
  #counted = new Map<string, CapabilityUsage['done']>();
  #unsaved = 0;
  #warnings = 0;
  #timer: NodeJS.Timeout | undefined;
  /** The sample in progress. */
  #busy: Promise<void> | null = null;

  constructor(parts: ForecastParts) {
    const { dataDir } = parts.config;
    this.#parts = parts;
    this.#path = dataDir === undefined ? null : join(dataDir, 'trends.json');
  }

  start(gauges: Gauges): void {
    if (this.#parts.config.recovery === 'off') {
      // The record may have open warnings of the last run.
      this.#report();
      return;
    }
    this.#run(() => this.#load());
    this.#timer = setInterval(() => this.#run(() => this.#sample(gauges)), this.#parts.interval).unref();
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  /** Call this after `stop`. Never rejects. */
  async save(): Promise<void> {
    await this.#busy;
    this.#run(() => this.#write());
    await this.#busy;
  }

  /** A disk that hangs makes the node skip samples. */
  #run(work: () => Promise<void>): void {
    this.#busy ??= work()
      .catch((error) => this.#parts.log.warn({ err: error }, 'forecasts cannot take or save a sample'))
      .finally(() => {
        this.#busy = null;
      });
  }

  async #load(): Promise<void> {
    if (this.#path === null) return;
    try {
      const trends: Trends = JSON.parse(await readFile(this.#path, 'utf8'));
      // A file of another shape must fail here, and not at each sample.
      addSample(structuredClone(trends), { levels: [], done: new Map() });
      this.#trends = trends;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#parts.log.warn({ err: error, path: this.#path }, 'the trends cannot be read, and begin anew');
    }
    this.#report();
  }

  async #write(): Promise<void> {
    if (this.#path === null || this.#unsaved === 0) return;
    this.#unsaved = 0;
    await replaceFile(this.#path, JSON.stringify(this.#trends));
  }

  async #sample(gauges: Gauges): Promise<void> {
    const usages = gauges.usages();
    // The mailboxes of a shard that is starting would look empty.
    if (usages === null) return;
    const levels = await this.#levels(usages, gauges.connections());
    addSample(this.#trends, { levels, done: this.#newlyDone(usages) });
    const before = this.#warnings;
    this.#report();
    // A warning that the file lacks would end at a crash, and begin again.
    if (++this.#unsaved >= SAMPLES_PER_SAVE || this.#warnings !== before) await this.#write();
  }

  #report(): void {
    const findings = findingsOf(this.#trends, this.#parts.interval);
    this.#warnings = findings.length;
    this.#parts.report(findings);
  }

  async #levels(usages: readonly Usage[], connected: number): Promise<Level[]> {
    const { node, dataDir, journalSize } = this.#parts.config;
    const connections: Level = { kind: 'connections', name: node, level: connected };
    if (dataDir === undefined) return [connections];
    const archive = usages.find((usage) => usage.archive)?.archive;
    const journal = usages.reduce((sum, usage) => sum + usage.journal, 0);
    const mailboxes = usages.flatMap((usage) => usage.mailboxes);
    return [
      connections,
      { kind: 'disk', name: node, level: diskLevel(await statfs(dataDir), archive) },
      { kind: 'archive', name: node, level: archive ? archive.bytes / archive.limit : 0 },
      { kind: 'journal', name: node, level: journal / journalSize },
      ...mailboxes.map(({ name, part }): Level => ({ kind: 'mailbox', name, level: part })),
    ];
  }

  #newlyDone(usages: readonly Usage[]): Map<string, WorkTimes> {
    const before = this.#counted;
    this.#counted = new Map(
      usages.flatMap((usage) => usage.capabilities.map(({ name, done }) => [name, done])),
    );
    const fresh = new Map<string, WorkTimes>();
    for (const [name, done] of this.#counted) {
      if (done === undefined) continue;
      const old = before.get(name);
      const times = old?.since === done.since ? addTimes(done.times, old.times, -1) : done.times;
      if (times[0] > 0) fresh.set(name, times);
    }
    return fresh;
  }
}
