/** The primary follows the rights file, the public keys and the certificate, and sends them to the engines. */

import { FileWatcher } from '../../../lib/config/file-watcher.js';
import type { BrokerConfig } from '../../../lib/config/keys.js';
import { RIGHTS_FORMAT } from '../../../lib/config/rights-format.js';
import {
  type KeySet,
  NO_USABLE_KEY,
  type PublicKey,
  parsePublicKeys,
} from '../../../lib/security/public-keys.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { certificateWatcher } from '../../serving/security/certificate-files.js';
import type { Failing, PrimaryMessage, Source } from './engine-protocol.js';
import type { KeySource } from './key-download.js';
import { KeyFetcher } from './key-fetcher.js';

/** A node does not start with a file that has no key. Later, such a file withdraws the keys. */
function keysWatcher(
  path: string,
  log: NodeLog,
  onKeys: (keys: PublicKey[]) => void,
): FileWatcher<PublicKey[]> {
  let hasStarted = false;
  const parse = (text: string): PublicKey[] => {
    const keys = parsePublicKeys(text);
    if (keys.length === 0 && !hasStarted) throw new Error(NO_USABLE_KEY);
    if (keys.length === 0) log.error({ path }, `the tokens of ${path} are refused: ${NO_USABLE_KEY}`);
    hasStarted = true;
    return keys;
  };
  return new FileWatcher(path, { holds: 'keys', parse }, log, onKeys);
}

/** Where each key set is fetched, in the order of the setting `issuer`. Null if the first needs no fetch. */
function keySourcesOf(config: BrokerConfig): (KeySource | null)[] {
  const { issuer = [], jwksFile, jwksUrl, jwksCaFile: caFile, jwksTokenFile: tokenFile } = config;
  const url = jwksUrl ?? issuer.at(0);
  const isFetched = url !== undefined && jwksFile === undefined;
  return [
    isFetched ? { url, needsDiscovery: jwksUrl === undefined, caFile, tokenFile } : null,
    ...issuer.slice(1).map((further) => ({ url: further, needsDiscovery: true })),
  ];
}

interface Watcher {
  onOutcome: (hasFailed: boolean) => void;
  start(): Promise<void>;
  stop(): void;
}

export class SecuritySources {
  readonly #watchers: Watcher[] = [];
  readonly #keep: (message: PrimaryMessage) => void;
  #failing: Failing = {};
  readonly #fetchers: KeyFetcher[] = [];
  /** One for each issuer. */
  #keySets: readonly KeySet[];

  /** `keep` gives a message to all present and future engines. */
  constructor(config: BrokerConfig, log: NodeLog, keep: (message: PrimaryMessage) => void) {
    const { rightsFile, jwksFile, tlsCertFile, tlsKeyFile } = config;
    const sources = keySourcesOf(config);
    this.#keep = keep;
    this.#keySets = sources.map(() => ({ keys: null, round: 0 }));
    if (rightsFile !== undefined)
      this.#watch(
        'rights',
        new FileWatcher(rightsFile, RIGHTS_FORMAT, log, (file) => keep({ type: 'rights', file })),
      );
    if (jwksFile !== undefined)
      this.#watch(
        'keys',
        keysWatcher(jwksFile, log, (keys) => this.#setKeys(0, keys)),
      );
    if (tlsCertFile !== undefined && tlsKeyFile !== undefined)
      this.#watch(
        'certificate',
        certificateWatcher(tlsCertFile, tlsKeyFile, log, (certificate) =>
          keep({ type: 'certificate', certificate }),
        ),
      );
    for (const [index, source] of sources.entries())
      if (source !== null)
        this.#fetchers.push(new KeyFetcher(source, log, (keys) => this.#onFetch(index, keys)));
  }

  /** Rejects with BAD_CONFIG if a file cannot be used. */
  async start(): Promise<void> {
    for (const watcher of this.#watchers) await watcher.start();
    for (const fetcher of this.#fetchers) fetcher.start();
  }

  stop(): void {
    for (const source of [...this.#watchers, ...this.#fetchers]) source.stop();
  }

  /** A shard has seen a token with an unknown key. */
  refreshKeys(): void {
    for (const fetcher of this.#fetchers) fetcher.refresh();
  }

  /** Notes how the last attempt to read a source went. */
  report(source: Source, hasFailed: boolean): void {
    if (hasFailed === (this.#failing[source] ?? false)) return;
    this.#failing = { ...this.#failing, [source]: hasFailed };
    this.#keep({ type: 'failing', failing: this.#failing });
  }

  #onFetch(index: number, keys: KeySet['keys']): void {
    const hasFailed = this.#fetchers.some((fetcher) => fetcher.hasFailed);
    this.report('keyFetch', hasFailed);
    this.#setKeys(index, keys);
  }

  #setKeys(index: number, keys: KeySet['keys']): void {
    this.#keySets = this.#keySets.map((set, at) => (at === index ? { keys, round: set.round + 1 } : set));
    this.#keep({ type: 'keys', sets: this.#keySets });
  }

  #watch(source: Source, watcher: Watcher): void {
    watcher.onOutcome = (hasFailed) => this.report(source, hasFailed);
    this.#watchers.push(watcher);
  }
}
