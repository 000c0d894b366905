/** The parts of a shard's HTTP API that the handlers of its routes use. */

import type { ClusterNode } from '../../../../lib/mesh.js';
import type { TelemetryReader } from '../../../base/telemetry/block.js';
import { MetricsPage } from '../../../base/telemetry/prometheus.js';
import { Verdict } from '../../admin/verdict.js';
import type { ConnectionContext } from '../context.js';
import { type BodyLimits, BodyReader } from './body.js';
import { EventStreams, type StreamLimits } from './event-stream.js';
import { type DownloadLimits, HttpDownloads } from './payloads.js';
import { HttpPublishers } from './publishers.js';
import { ShareLinkRoutes } from './share-links.js';

export interface HttpApiOptions extends BodyLimits, DownloadLimits, StreamLimits {
  /** The counters of all engines of the node. */
  telemetry: TelemetryReader;
  /** Why `/readyz` should say no, one sentence for each reason. Empty when the shard is ready. */
  notReady: () => string[];
  /** Why the journal may refuse new work, or null. */
  journalTrouble?: () => string | null;
  /** See `Verdict`. */
  ownFacts?: () => Partial<ClusterNode>;
  /** Links wait for this, because a shard may listen before it knows the revocations. */
  firstRevocations?: (() => Promise<unknown>) | undefined;
}

export class HttpApi {
  readonly context: ConnectionContext;
  readonly telemetry: TelemetryReader;
  readonly notReady: () => string[];
  readonly journalTrouble: () => string | null;
  readonly verdict: Verdict;
  readonly bodies: BodyReader;
  readonly downloads: HttpDownloads;
  readonly links: ShareLinkRoutes;
  readonly publishers: HttpPublishers;
  readonly streams: EventStreams;
  readonly metricsPage: MetricsPage;

  constructor(context: ConnectionContext, options: HttpApiOptions) {
    this.context = context;
    this.telemetry = options.telemetry;
    this.notReady = options.notReady;
    this.journalTrouble = options.journalTrouble ?? (() => null);
    this.verdict = new Verdict(context, options.ownFacts ?? (() => ({})));
    this.bodies = new BodyReader(options);
    this.downloads = new HttpDownloads(context, options);
    this.links = new ShareLinkRoutes(context, options.firstRevocations);
    this.publishers = new HttpPublishers(context);
    this.streams = new EventStreams(context, options.telemetry, options);
    this.metricsPage = new MetricsPage(options.telemetry, context.exchange.chores);
  }
}
