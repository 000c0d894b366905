/** Finds settings of one node that work against each other. A node still starts with them. */
import { parseAddress } from '../wire/addresses.js';
import type { BrokerConfig, ConfigName } from './keys.js';
import { isLoopback } from './loopback.js';
import { needsTokens } from './secrets.js';
import { formatDuration, formatSize } from './units.js';

export interface Contradiction {
  readonly setting: ConfigName;
  /** A clause that ends with the remedy. */
  readonly message: string;
}

/** The host of a URL, without the brackets of an IPv6 address. */
export function hostOf(url: URL): string {
  return url.hostname.replace(/^\[|\]$/g, '');
}

export function contradictionsOf(config: BrokerConfig): Contradiction[] {
  const { dataDir, maxMessage, retryBase = 0, retryCap, host, port } = config;
  const found: Contradiction[] = [];
  const add = (setting: ConfigName, message: string): number => found.push({ setting, message });
  for (const setting of ['mailboxSize', 'journalSize'] as const)
    if (dataDir !== undefined && config[setting] < maxMessage)
      add(
        setting,
        `${setting} (${formatSize(config[setting])}) is below maxMessage (${formatSize(maxMessage)}), so the largest jobs and tasks never fit: raise ${setting}, or lower maxMessage`,
      );
  if (retryBase > retryCap)
    add(
      'retryBase',
      `retryBase (${formatDuration(retryBase)}) is above retryCap (${formatDuration(retryCap)}), so retries come sooner than it says: raise retryCap`,
    );
  if (config.allowUnauthenticated && needsTokens(config))
    add('allowUnauthenticated', 'allowUnauthenticated has no effect, because tokens are required: remove it');
  const url = parseAddress(config.announce ?? '');
  if (url?.protocol === 'ws:' && config.tlsCertFile !== undefined)
    add('announce', 'announce begins with ws://, but the port speaks only TLS: announce a wss:// URL');
  // With another port, the URL may be that of a proxy on the same machine.
  if (url?.port === String(port) && isLoopback(host) && !isLoopback(hostOf(url)))
    add('announce', `announce names ${url.host}, but the node listens only on ${host}: set host`);
  return found;
}
