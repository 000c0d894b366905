/**
 * Finds the user at the other end of a connection on this machine. Linux looks a socket up by its addresses in constant
 * time (sock_diag(7)). Without native calls or without that interface, the list of all sockets in /proc serves instead.
 */
import { readFileSync } from 'node:fs';
import { isIPv4, type Socket } from 'node:net';
import { linuxCall } from '../libc.js';

export const OTHER_USER =
  'This broker requires no tokens, so it serves only the user who runs it, and root. Start it with --auth-secret-file, or with --allow-unauthenticated.';

interface End {
  readonly address: Uint8Array;
  readonly port: number;
}

interface Owner {
  readonly uid: number;
  /** 0 once its program has closed the socket. The kernel may then report root as its owner. */
  readonly inode: number;
}

/** Returns the owner of the socket with these two ends, or null if it finds none. */
type Lookup = (own: End, far: End) => Owner | null;

const AF_INET = 2;
const AF_INET6 = 10;
const AF_NETLINK = 16;
const SOCK_DGRAM_CLOEXEC = 0x80002;
const NETLINK_SOCK_DIAG = 4;
const SOCK_DIAG_BY_FAMILY = 20;
const NLM_F_REQUEST = 1;
const MSG_DONTWAIT = 0x40;
const IPPROTO_TCP = 6;
const TCP_LISTEN = 10;
const LOOPBACK_INTERFACE = 1;
const ANY = 0xffff_ffff;
/** The offsets in a netlink message with struct inet_diag_req_v2, and in its answer with struct inet_diag_msg. */
const REQUEST = {
  type: 4,
  family: 16,
  states: 20,
  ports: 24,
  own: 28,
  far: 44,
  device: 60,
  cookie: 64,
  size: 72,
};
const ANSWER = { type: 4, state: 17, uid: 80, inode: 84, size: 1024 };

/** Netlink has the byte order of the machine, as typed arrays do. */
function requestFor(own: End, far: End): Uint8Array {
  const bytes = Buffer.from(new ArrayBuffer(REQUEST.size));
  const words = new Uint32Array(bytes.buffer);
  words[0] = REQUEST.size;
  new Uint16Array(bytes.buffer, REQUEST.type).set([SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST]);
  bytes.set([own.address.length === 4 ? AF_INET : AF_INET6, IPPROTO_TCP], REQUEST.family);
  words[REQUEST.states / 4] = ANY;
  bytes.writeUInt16BE(own.port, REQUEST.ports);
  bytes.writeUInt16BE(far.port, REQUEST.ports + 2);
  bytes.set(own.address, REQUEST.own);
  bytes.set(far.address, REQUEST.far);
  words[REQUEST.device / 4] = LOOPBACK_INTERFACE;
  words.fill(ANY, REQUEST.cookie / 4);
  return bytes;
}

function openNetlink(): Lookup {
  const fd =
    linuxCall('int socket(int, int, int)')?.(AF_NETLINK, SOCK_DGRAM_CLOEXEC, NETLINK_SOCK_DIAG) ?? -1;
  if (fd < 0) return () => null;
  const send = linuxCall('long send(int fd, const void *bytes, size_t size, int flags)')!;
  const recv = linuxCall('long recv(int fd, void *bytes, size_t size, int flags)')!;
  const answer = new Uint8Array(ANSWER.size);
  const words = new Uint32Array(answer.buffer);
  const type = new Uint16Array(answer.buffer, ANSWER.type, 1);
  return (own, far) => {
    // The kernel has answered by the time that `send` returns.
    if (send(fd, requestFor(own, far), REQUEST.size, 0) < 0) return null;
    if (recv(fd, answer, ANSWER.size, MSG_DONTWAIT) < 0 || type[0] !== SOCK_DIAG_BY_FAMILY) return null;
    // If no connection matches, the kernel offers a listener on the same port.
    if (answer[ANSWER.state] === TCP_LISTEN) return null;
    return { uid: words[ANSWER.uid / 4], inode: words[ANSWER.inode / 4] };
  };
}

function asInProc({ address, port }: End): string {
  const hex = (value: number, digits: number): string =>
    value.toString(16).toUpperCase().padStart(digits, '0');
  return `${Array.from(new Uint32Array(address.buffer), (word) => hex(word, 8)).join('')}:${hex(port, 4)}`;
}

function ownerInProc(own: End, far: End): Owner | null {
  // An IPv6 socket with an IPv4 address has this before it.
  const mapped = '(?:0{16}(?:FFFF0000|0000FFFF))?';
  const row = new RegExp(
    ` ${mapped}${asInProc(own)} ${mapped}${asInProc(far)}(?: +\\S+){4} +(\\d+) +\\d+ +(\\d+)`,
  );
  for (const file of ['/proc/net/tcp', '/proc/net/tcp6'])
    try {
      const found = row.exec(readFileSync(file, 'latin1'));
      if (found !== null) return { uid: Number(found[1]), inode: Number(found[2]) };
    } catch {
      // A system without IPv6 lacks the second file.
    }
  return null;
}

/** Null for a connection that was reset, and for IPv6 beyond loopback. */
function endOf(host: string | undefined, port: number | undefined): End | null {
  const ipv4 = host?.replace(/^::ffff:/, '') ?? '';
  if (isIPv4(ipv4)) return { address: Uint8Array.from(ipv4.split('.'), Number), port: port! };
  return host === '::1' ? { address: new Uint8Array(16).fill(1, 15), port: port! } : null;
}

/** Node remembers `remoteAddress`, so only the handle can tell. */
function wasReset(socket: Socket): boolean {
  const handle = (socket as { _handle?: { getpeername(out: object): number } })._handle;
  return handle?.getpeername({}) !== 0;
}

let netlink: Lookup | undefined;

/**
 * Who has the other end of a connection. `own` is this process's user or root, and everybody outside Linux. `gone` has
 * closed or reset its socket already, so that nobody can tell.
 */
export function userOf(socket: Socket): 'own' | 'other' | 'gone' {
  if (process.platform !== 'linux') return 'own';
  if (socket.remoteAddress === undefined) return 'gone';
  const here = endOf(socket.localAddress, socket.localPort);
  const there = endOf(socket.remoteAddress, socket.remotePort);
  if (here === null || there === null) return 'other';
  netlink ??= openNetlink();
  // Netlink is of no use if it does not even find our own end.
  const owner = netlink(there, here) ?? (netlink(here, there) === null ? ownerInProc(there, here) : null);
  if (owner === null ? wasReset(socket) : owner.inode === 0) return 'gone';
  return owner !== null && (owner.uid === 0 || owner.uid === process.geteuid!()) ? 'own' : 'other';
}
