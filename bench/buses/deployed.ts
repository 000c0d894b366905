/**
 * A flowbus node as `flowbus deploy` makes it, except that it listens only on loopback. Every scenario that starts a
 * cluster uses these flags, and test/bench/clusters.bench.ts holds them to what `deploy` writes.
 */
import { randomBytes, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import type { ClusterNode } from '../../lib/mesh.js';
import type { Credentials, Place, StartOptions } from './bus.js';
import { SECRET, tokenOf } from './tokens.js';

/** The command line of another built checkout, or with null of this one. */
export function cliOf(checkout: string | null): string {
  return join(checkout ?? fileURLToPath(new URL('../../..', import.meta.url)), 'dist/ops/cli/main.js');
}

/** Writes the two secrets into `folder`, and tls.pem with a certificate and its key. */
export async function flowbusCredentials(folder: string): Promise<Credentials> {
  const { newAuthority, newCertificate } = await import('../../ops/deploy/certificates.js');
  const authority = await newAuthority('bench');
  writeFileSync(join(folder, 'tls.pem'), await newCertificate(authority, '127.0.0.1'));
  writeFileSync(join(folder, 'auth-secret'), SECRET);
  writeFileSync(join(folder, 'mesh-secret'), randomBytes(32).toString('hex'));
  return { folder, ca: new X509Certificate(authority).toString() };
}

/** Leaves out each flag whose value is null or empty. */
export function flagsOf(values: Readonly<Record<string, string | number | boolean | null>>): string[] {
  return Object.entries(values).flatMap(([name, value]) =>
    (value ?? '') === '' ? [] : `--${name}=${value}`,
  );
}

/** The options that all scenarios share, as flags of `flowbus start`. */
export function startFlags({ shards, minShards }: StartOptions): string[] {
  return flagsOf({ shards, 'min-shards': minShards });
}

/** The flags of one of `size` nodes, in plaintext and without secrets. */
export function placeFlags(
  { name, port, listen, announce, join }: Place,
  size: number,
  data = name,
): string[] {
  return flagsOf({
    node: name,
    port,
    'data-dir': data,
    'mesh-port': listen.split(':')[1],
    'mesh-announce': announce,
    join: join.join(),
    replicas: size < 3 ? 1 : 2,
  });
}

/** What `deploy` adds to `placeFlags`. */
export function deployedFlags({ port }: Place, { folder }: Credentials): string[] {
  const secrets = ['auth-secret', 'old-auth-secret', 'mesh-secret', 'old-mesh-secret'];
  return flagsOf({
    announce: `wss://127.0.0.1:${port}`,
    'tls-cert-file': join(folder, 'tls.pem'),
    'tls-key-file': join(folder, 'tls.pem'),
    ...Object.fromEntries(secrets.map((name) => [`${name}-file`, join(folder, name)])),
    'many-agents': true,
    'log-format': 'json',
  });
}

/** The nodes that the node at `url` knows, beginning with itself. `fetch` cannot be given an authority. */
export async function nodesAt(url: string, ca?: string): Promise<ClusterNode[]> {
  const headers = { Authorization: `Bearer ${await tokenOf('bench', { admin: 'read' })}` };
  const { get } = url.startsWith('wss:') ? https : http;
  const request = get(`${url.replace(/^ws/, 'http')}/v1/cluster`, { ca, headers, agent: false });
  const [response] = await once(request, 'response');
  const answer = (await json(response)) as { nodes?: ClusterNode[] };
  if (answer.nodes === undefined) throw new Error(`${url} lists no nodes: ${JSON.stringify(answer)}`);
  return answer.nodes;
}
