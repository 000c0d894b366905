/**
 * Speaks for the mesh engine while its process is held up. A long cycle or a slow disk of shard 0 silences the mesh too,
 * and the other nodes would take that for the death of this node. discovery/network/excuses.ts is the other end.
 */
import { connect } from 'node:net';
import type { Excuse } from '../../../lib/mesh.js';

/** With pings a second apart, the first excuse comes within 1.25 s. The shortest `failoverAfter` is 2 s. */
const LATE_PONG = 250;
/** The next excuse is due by then (ms). */
const TIME_LIMIT = 1000;

interface Pinged {
  readonly unanswered: number;
  readonly excuses: readonly Excuse[];
}

/** Call this after each ping. */
export function excuseIfSilent(engine: Pinged): void {
  if (engine.excuses.length === 0) return;
  setTimeout(() => engine.unanswered > 0 && engine.excuses.forEach(send), LATE_PONG).unref();
}

function send({ host, port, text }: Excuse): void {
  const socket = connect({ host, port, signal: AbortSignal.timeout(TIME_LIMIT) });
  // A node that cannot be reached is right to go on without this one.
  socket.on('error', () => {}).unref();
  socket.resume().end(text);
}
