/** Downloads a key set, from its URL or by OpenID discovery. It connects as the SDK does, so it obeys proxies. */
import { type IncomingMessage, request } from 'node:http';
import { dialer } from '../../../lib/client/transport/dial.js';
import { parseAuthorities } from '../../../lib/client/transport/trust.js';
import { readAs } from '../../../lib/config/file-watcher.js';
import { isSecureUrl } from '../../../lib/config/kinds.js';
import { MAX_FILE } from '../../../lib/config/load.js';
import { isIssuer, issuerName } from '../../../lib/security/issuers.js';
import { type PublicKey, parsePublicKeys } from '../../../lib/security/public-keys.js';
import { bareToken } from '../../../lib/security/token-text.js';
import { textOfFile } from '../../../lib/wire/text.js';

export interface KeySource {
  readonly url: string;
  /** Whether `url` is an issuer, whose discovery document names the key set. */
  readonly needsDiscovery: boolean;
  readonly caFile?: string | undefined;
  readonly tokenFile?: string | undefined;
}

function parseToken(text: string): string {
  const token = bareToken(text);
  if (!/^[!-~]+$/.test(token)) throw new Error('it must hold one token and nothing else');
  return token;
}

/** Follows no redirect, which could lead to a host without TLS. */
async function download(url: URL, source: KeySource, signal: AbortSignal): Promise<string> {
  const { caFile, tokenFile } = source;
  const headers: Record<string, string> = { host: url.host, accept: '*/*', 'user-agent': 'flowbus' };
  // A discovery document can name any host. Only the one that the operator has named gets the token.
  const withholdsToken = tokenFile !== undefined && url.origin !== new URL(source.url).origin;
  if (tokenFile !== undefined && !withholdsToken)
    headers.authorization = `Bearer ${await readAs(tokenFile, { holds: 'token', parse: parseToken })}`;
  const trust = caFile ? await readAs(caFile, { holds: 'authorities', parse: parseAuthorities }) : undefined;
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const createConnection = dialer(url, { signal, trust });
    request({ path: url.pathname + url.search, headers, signal, createConnection }, resolve)
      .on('error', reject)
      .end();
  });
  const { statusCode = 0 } = response;
  if (statusCode < 200 || statusCode >= 300) {
    response.destroy();
    const advice = withholdsToken ? '; to send the token to that host, name the key set with --jwks-url' : '';
    throw new Error(`${url.origin}${url.pathname} answers with status ${statusCode}${advice}`);
  }
  const chunks: Buffer[] = [];
  let size = 0;
  for await (const chunk of response) {
    size += chunk.length;
    if (size > MAX_FILE) throw new Error(`the answer is larger than ${MAX_FILE} bytes`);
    chunks.push(chunk);
  }
  return textOfFile(Buffer.concat(chunks));
}

/** The URL of the key set in a discovery document (OpenID Connect Discovery 1.0, section 4). */
export function keySetUrlIn(document: string, issuer: string): string {
  let named: unknown;
  let url: unknown;
  try {
    ({ issuer: named, jwks_uri: url } = JSON.parse(document));
  } catch {
    throw new Error('its discovery document is not JSON');
  }
  if (!isIssuer(named, issuer))
    throw new Error(
      `its discovery document is for the issuer ${JSON.stringify(named)?.slice(0, 200)}; give the iss of your tokens as --issuer, and the key set as --jwks-url`,
    );
  // Only an issuer on this machine may name a plain URL, and only one of this machine.
  if (typeof url !== 'string' || !isSecureUrl(url) || (/^http:/i.test(url) && !/^http:/i.test(issuer)))
    throw new Error('its discovery document has no https:// URL as jwks_uri');
  return url;
}

/** Rejects with an error that quotes neither the token nor a query. */
export async function downloadKeys(source: KeySource, signal: AbortSignal): Promise<PublicKey[]> {
  let { url } = source;
  if (source.needsDiscovery) {
    const discovery = new URL(`${issuerName(url)}/.well-known/openid-configuration`);
    url = keySetUrlIn(await download(discovery, source, signal), url);
  }
  return parsePublicKeys(await download(new URL(url), source, signal));
}
