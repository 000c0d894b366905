/**
 * The TLS handshake of one socket. OpenSSL runs it on a stream in memory, and so never sees a byte behind the
 * client's last message. The socket then goes on with the agreed keys (runtime/tls-records.ts).
 */
import { Duplex } from 'node:stream';
import { type SecureContext, TLSSocket } from 'node:tls';
import type { AdoptedSocket } from '../../base/runtime/read-buffer.js';
import { resumeReading, stopReading } from '../../base/runtime/socket-handle.js';
import { type Agreement, keysOf } from '../../base/runtime/tls-keys.js';
import {
  MAX_PLAIN,
  RECORD_HEADER,
  RecordCipher,
  RecordType,
  recordSize,
  TlsRecords,
} from '../../base/runtime/tls-records.js';

/**
 * OpenSSL seals this as its first data, which is never sent. If our keys open it, they and their count are right.
 * It is longer than any limit that a client can ask for, so the size of its first record shows that limit.
 */
const PROBE = Buffer.alloc(4097);
/** The server's random value follows the headers of the record and of the ServerHello, and the version. */
const SERVER_RANDOM = { start: 11, end: 43 };

/** Calls `done` when the socket reads and writes plaintext, or with the reason why it will not. */
export function negotiate(
  socket: AdoptedSocket,
  secureContext: SecureContext,
  done: (error?: NodeJS.ErrnoException) => void,
): void {
  const log = new Map<string, Buffer[]>();
  let firstOutput: Buffer | undefined;
  let unread: Buffer = Buffer.alloc(0);
  /** The bytes of the current record that OpenSSL still lacks. */
  let left = 0;
  /** OpenSSL's output since the end of the handshake. Null until then. */
  let held: Buffer[] | null = null;

  const wire = new Duplex({
    read() {},
    write(bytes: Buffer, _encoding, written) {
      firstOutput ??= bytes;
      if (held === null) socket.write(bytes);
      else held.push(bytes);
      written();
    },
  });
  const tls = new TLSSocket(wire, { isServer: true, secureContext, ALPNProtocols: ['http/1.1'] });
  const discard = (): void => void tls.destroy();
  tls.on('error', done);
  tls.on('keylog', (line) => {
    const [label, ...values] = line.toString().trim().split(' ');
    log.set(
      label,
      values.map((hex) => Buffer.from(hex, 'hex')),
    );
  });
  tls.once('secure', () => {
    held = [];
  });

  const read = (bytes: Buffer): void => {
    unread = Buffer.concat([unread, bytes]);
    while (held === null && !tls.destroyed && unread.length >= (left === 0 ? RECORD_HEADER : 1)) {
      left ||= recordSize(unread, 0);
      const piece = unread.subarray(0, left);
      unread = unread.subarray(piece.length);
      left -= piece.length;
      // `push` could pass the piece on later, when the next one has followed it.
      wire.emit('data', piece);
    }
    if (held === null) return;
    stopReading(socket.off('data', read));
    tls.write(PROBE, (error) => error || takeOver(Buffer.concat(held!)));
  };

  const takeOver = (output: Buffer): void => {
    try {
      const { records, rest } = recordsAfter(output, {
        protocol: tls.getProtocol(),
        suite: tls.getCipher().standardName,
        log,
        serverRandom: firstOutput!.subarray(SERVER_RANDOM.start, SERVER_RANDOM.end),
      });
      socket.write(rest, (error) => {
        if (error || socket.destroyed) return;
        socket.off('close', discard);
        discard();
        socket.secure(records, Buffer.concat([unread, socket.read() ?? Buffer.alloc(0)]));
        resumeReading(socket);
        done();
      });
    } catch (error) {
      done(error as Error);
    }
  };

  socket.once('close', discard).on('data', read).resume();
}

/** `output` ends with the probe. `rest` is the part before it: the server's last messages, and its tickets. */
function recordsAfter(output: Buffer, agreement: Agreement): { records: TlsRecords; rest: Buffer } {
  const { suite, reading, writing } = keysOf(agreement);
  const cipher = new RecordCipher(suite, { ...writing });
  for (let at = 0; at < output.length; at += recordSize(output, at)) {
    // In TLS 1.3, the tickets look like data too, and they count.
    if (output[at] !== RecordType.data) continue;
    const opened = cipher.open(Buffer.from(output.subarray(at, at + recordSize(output, at))));
    if (opened === null) break;
    if (opened.type === RecordType.handshake) writing.count++;
    else if (opened.type === RecordType.data) {
      const maxPlain = opened.plain.length < PROBE.length ? opened.plain.length : MAX_PLAIN;
      const fresh = { unfinished: new Uint8Array(0), owesUpdate: false, input: 'open' } as const;
      const records = new TlsRecords({ suite, reading, writing, maxPlain, ...fresh });
      return { records, rest: output.subarray(0, at) };
    }
  }
  throw new Error("the keys of the handshake do not open OpenSSL's first record");
}
