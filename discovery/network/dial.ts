/**
 * One attempt to connect to a node. libp2p reports a refusal as a timeout or a reset, so this file works out
 * the reason.
 */
import { createConnection } from 'node:net';
import { multiaddr } from '@multiformats/multiaddr';
import { sleep } from '../../lib/repeating.js';
import { tooOld } from '../../lib/wire/protocol.js';
import { hostAndPort } from './address.js';
import { GREETING, NONCE_BYTES, SECRET_ACCEPTED } from './cluster-secrets.js';
import type { PeerConnections } from './connections.js';
import { DialRefusal } from './dialer.js';
import { HANDSHAKE_DONE, TOO_OLD } from './handshake.js';
import type { Host } from './host.js';
import type { SealedConnection } from './sealed.js';

/** Milliseconds. */
const DIAL_TIMEOUT = 6000;
const PROBE_TIMEOUT = 1000;
const POLL_INTERVAL = 5;

export const CURE_FOR_TWINS =
  'one has a copy of the data directory of the other. Stop the copy, and start it with an empty data directory and a name of its own';

/** How far the attempts at one address have got. */
interface Progress {
  isSecretAccepted: boolean;
  hasTimedOut: boolean;
  isTooOld: boolean;
  connection: SealedConnection | null;
}

/**
 * Resolves with the peer id at `address`, which may be this node's own. Rejects with a DialRefusal or a
 * libp2p error.
 */
export async function dial(
  host: Host,
  address: string,
  connections: Pick<PeerConnections, 'has' | 'isTooOld'>,
): Promise<string> {
  const progress: Progress = {
    isSecretAccepted: false,
    hasTimedOut: false,
    isTooOld: false,
    connection: null,
  };
  const error = await connect(host, address, progress);
  const { connection } = progress;
  const { host: name, port } = hostAndPort(address);
  const other = `the node at ${name.includes(':') ? `[${name}]` : name}:${port}`;
  if (progress.isTooOld || (connection !== null && connections.isTooOld(connection.remote.process)))
    throw new DialRefusal('NODE_TOO_OLD', tooOld(other), true);
  if (connection === null) {
    if (error === null) throw new Error('There was no handshake.');
    if (isUnreachable(error) || progress.isSecretAccepted) throw error;
    const cause = secretProblem(host.secrets !== null, await hasSecret(name, port), progress.hasTimedOut);
    if (cause === null) throw error;
    throw new DialRefusal(
      'MESH_REFUSED',
      `${other} ${cause}: give all nodes the same meshSecret. A new node of a restored cluster also needs the clusterId that the file cluster-id of a restored node has`,
      true,
    );
  }
  const own = host.peerId.toString();
  const { peer, isTwin } = connection.remote;
  if (isTwin)
    throw new DialRefusal('MESH_KEY_SHARED', `${other} has the same mesh key: ${CURE_FOR_TWINS}`, true);
  if (peer === own) return own;
  if (error?.name === 'ConnectionInterceptedError')
    throw new DialRefusal(
      'MESH_REFUSED',
      `${other} is not in the meshAllow of this node: add ${peer} here`,
      true,
    );
  // A node looks at its meshAllow after the handshake, and then greets or hangs up.
  while (error === null && !connection.hasSpoken && connection.status === 'open') await sleep(POLL_INTERVAL);
  if (connection.hasSpoken || connections.has(peer)) return peer;
  throw new DialRefusal(
    'MESH_REFUSED',
    `${other} hangs up after the handshake: add ${own} to its meshAllow`,
    false,
  );
}

/** Tries each secret in turn. Returns the last error, or null on success. */
async function connect(host: Host, address: string, progress: Progress): Promise<Error | null> {
  const onProgress = ({ type, detail }: { type: string; detail: unknown }): void => {
    if (type === SECRET_ACCEPTED) progress.isSecretAccepted = true;
    if (type === TOO_OLD) progress.isTooOld = true;
    if (type === HANDSHAKE_DONE) progress.connection = detail as SealedConnection;
  };
  const attempts = host.secrets?.count ?? 1;
  for (let attempt = 1; ; attempt++) {
    const signal = AbortSignal.timeout(DIAL_TIMEOUT / attempts);
    try {
      await host.dial(multiaddr(address), { signal, onProgress });
      return null;
    } catch (error) {
      progress.hasTimedOut ||= signal.aborted;
      const isAnswered = progress.connection !== null || progress.isTooOld;
      if (attempt === attempts || isAnswered || isUnreachable(error as Error)) return error as Error;
    }
  }
}

/** Whether the TCP connection itself failed. */
export function isUnreachable({ message }: Error): boolean {
  return message.startsWith('connection error');
}

/** Explains a dial that failed before the handshake. Returns null if the secrets are not the cause. */
function secretProblem(
  isSecretHere: boolean,
  isSecretThere: boolean | null,
  hasTimedOut: boolean,
): string | null {
  if (isSecretThere === null) return null;
  if (isSecretHere !== isSecretThere)
    return isSecretHere
      ? 'has no mesh secret'
      : 'asks for a mesh secret or a clusterId, and this node has neither';
  // A node with another secret hangs up at once. A timeout means that one of the two nodes stalled.
  // The id of a restored cluster is part of the secret, so the two causes look alike.
  return isSecretHere && !hasTimedOut ? 'has another mesh secret or another clusterId' : null;
}

/**
 * Probes whether the node at an address has a secret. A node with a secret starts with a nonce, and one
 * without answers libp2p's greeting. Returns null if no node answers, such as behind a proxy whose node is
 * down.
 */
function hasSecret(host: string, port: number): Promise<boolean | null> {
  return new Promise((resolve) => {
    const socket = createConnection({ host, port, timeout: PROBE_TIMEOUT });
    socket.write(GREETING);
    let answer = Buffer.alloc(0);
    socket.on('data', (bytes: Buffer) => {
      answer = Buffer.concat([answer, bytes]);
      const isGreeting = answer.equals(GREETING);
      if (!isGreeting && answer.length < NONCE_BYTES) return;
      resolve(isGreeting ? false : answer.length === NONCE_BYTES || null);
      socket.destroy();
    });
    socket.on('timeout', () => socket.destroy());
    socket.on('error', () => {});
    socket.on('close', () => resolve(null));
  });
}
