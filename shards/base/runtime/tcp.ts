/** TCP socket options that Node does not expose (Linux, tcp(7)). */
import type { Socket } from 'node:net';
import { linuxCall } from '../../../lib/libc.js';
import { handleOf } from './socket-handle.js';

const IPPROTO_TCP = 6;
const TCP_INFO = 11;
const TCP_NOTSENT_LOWAT = 25;

/** The size and offsets of the first members of struct tcp_info, whose layout is stable. */
const INFO_BYTES = 104;
const RETRANSMITS = 2;
const PROBES = 3;
const LAST_ACK_RECEIVED = 56;

const getsockopt = linuxCall('int getsockopt(int fd, int level, int name, void *value, void *size)');
const INFO = Buffer.alloc(INFO_BYTES);
const SIZE = new Uint32Array(1);

/**
 * Whether the remote machine is still there. Its kernel acknowledges data even while its program is too busy
 * to answer. The caller must have sent something in the last `within` milliseconds. Returns false if the
 * system cannot tell.
 */
export function farMachineAnswers(socket: Socket, within: number): boolean {
  const fd = handleOf(socket)?.fd;
  if (getsockopt === null || fd === undefined || fd < 0) return false;
  SIZE[0] = INFO_BYTES;
  if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, INFO, SIZE) !== 0) return false;
  if (INFO.readUInt32LE(LAST_ACK_RECEIVED) <= within) return true;
  // Nothing is sent while the remote buffers are full, and the kernel's probes become ever rarer.
  return INFO[RETRANSMITS] === 0 && INFO[PROBES] <= 1;
}

/**
 * Unsent bytes that the kernel may hold for one socket. It sends in order, so a critical message waits behind
 * all of them: up to 4 MiB by default for a slow reader. With room for fewer than two writes, the buffer of a
 * fast reader would run empty between cycles.
 */
const MAX_UNSENT = Int32Array.of(128 * 1024);

const setsockopt = linuxCall('int setsockopt(int fd, int level, int name, const void *value, uint32_t size)');

/** Without native calls the system's limit applies: net.ipv4.tcp_notsent_lowat, unlimited by default. */
export function limitUnsentBytes(socket: Socket): void {
  const fd = handleOf(socket)?.fd;
  if (setsockopt === null || fd === undefined || fd < 0) return;
  setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, MAX_UNSENT, MAX_UNSENT.byteLength);
}
