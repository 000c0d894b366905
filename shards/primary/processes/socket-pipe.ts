/**
 * Passes many sockets from the primary to an engine in one system call (Linux, SCM_RIGHTS in unix(7)).
 *
 * Node's own channel takes one socket at a time, and waits for its acknowledgement. During a burst of
 * connections, every process would then wake up once for each of them. Batches save a third of the processor
 * time of a connect.
 */
import { linuxCall } from '../../../lib/libc.js';

/** The engine's end of the pipe. It follows the three standard streams and Node's channel. */
export const SOCKET_PIPE_FD = 4;
/** Sockets in one call. A shard upgrades this many within one short cycle. */
export const MAX_SOCKETS = 16;

const SOL_SOCKET = 1;
const SCM_RIGHTS = 1;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const MSG_CMSG_CLOEXEC = 0x4000_0000;

/** The layouts below hold on these processors. */
const IS_KNOWN_LAYOUT = process.arch === 'x64' || process.arch === 'arm64';
const sendmsg = IS_KNOWN_LAYOUT ? linuxCall('long sendmsg(int fd, const void *message, int flags)') : null;
const recvmsg = linuxCall('long recvmsg(int fd, void *message, int flags)');
const memset = linuxCall('uintptr_t memset(void *bytes, int value, size_t length)');

/** One buffer holds all structures, so none is collected while another points to it. It never moves. */
const MEMORY = new ArrayBuffer(256);
/** `memset` returns its first argument as a number. */
const ADDRESS = BigInt(memset?.(MEMORY, 0, 0) ?? 0);
const VECTOR_AT = 56;
/** Descriptors cannot travel without data, so each call carries one byte. */
const BYTE_AT = 72;
const CONTROL_AT = 80;

/** struct msghdr: name, vectors and control data, each as address and length. Then the flags. */
const MESSAGE = new BigUint64Array(MEMORY, 0, 7);
MESSAGE.set([0n, 0n, ADDRESS + BigInt(VECTOR_AT), 1n, ADDRESS + BigInt(CONTROL_AT)]);
const CONTROL_LENGTH = 5;
// struct iovec: address and length.
new BigUint64Array(MEMORY, VECTOR_AT).set([ADDRESS + BigInt(BYTE_AT), 1n]);
/** struct cmsghdr, in words of 4 bytes: its length (two words), level and type. The descriptors follow. */
const HEADER_WORDS = 4;
const WORD = 4;
const CONTROL = new Int32Array(MEMORY, CONTROL_AT, HEADER_WORDS + MAX_SOCKETS);

/** Sends copies of at most MAX_SOCKETS descriptors. Returns false if the system cannot, and sends none. */
export function sendSockets(pipe: number, descriptors: readonly number[]): boolean {
  const length = (HEADER_WORDS + descriptors.length) * WORD;
  CONTROL.set([length, 0, SOL_SOCKET, SCM_RIGHTS, ...descriptors]);
  MESSAGE[CONTROL_LENGTH] = BigInt(length);
  return sendmsg?.(pipe, MESSAGE, MSG_DONTWAIT | MSG_NOSIGNAL) === 1;
}

/** Returns the descriptors of one `sendSockets`. The last ones are missing if this process has no room. */
export function receiveSockets(pipe: number): number[] {
  CONTROL[0] = 0;
  MESSAGE[CONTROL_LENGTH] = BigInt(CONTROL.byteLength);
  if (recvmsg?.(pipe, MESSAGE, MSG_DONTWAIT | MSG_CMSG_CLOEXEC) !== 1) return [];
  return [...CONTROL.subarray(HEADER_WORDS, CONTROL[0] / WORD)];
}
