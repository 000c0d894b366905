/**
 * Reads and writes a socket that libp2p has opened, in two ways. Node's public API allocates for each read and
 * each write. Its option `onread` avoids that, but a server's sockets cannot get it except through private fields.
 */
import { Socket, type SocketConstructorOpts } from 'node:net';
import { writeAtOnce } from '../../lib/write-at-once.js';

export interface SocketIo {
  /** Puts each read at the start of `buffer`, and calls `onRead`. Nothing is read while the socket is paused. */
  readInto(socket: Socket, buffer: Uint8Array, onRead: (size: number) => void): void;
  /** Writes the first `size` bytes, and keeps no reference to them. */
  write(socket: Socket, bytes: Uint8Array, size: number): void;
}

export const publicSocketIo: SocketIo = {
  readInto(socket, buffer, onRead) {
    socket.on('data', (chunk: Buffer) => {
      const size = chunk.copy(buffer);
      onRead(size);
      if (size < chunk.length) socket.unshift(chunk.subarray(size));
    });
  },
  write(socket, bytes, size) {
    socket.write(Buffer.copyBytesFrom(bytes, 0, size));
  },
};

interface Internals {
  readonly _handle?: { useUserBuffer?(buffer: Uint8Array): void } | null;
}

/** Looks where a new socket keeps its option `onread`. Returns null if this version of Node hides that. */
export function probeDirectSocketIo(): SocketIo | null {
  const onread = { buffer: new Uint8Array(1), callback: () => true };
  const sample = new Socket({ onread } as SocketConstructorOpts);
  const [bufferField, callbackField] = [onread.buffer, onread.callback].map((value) =>
    Object.getOwnPropertySymbols(sample).find((field) => Reflect.get(sample, field) === value),
  );
  if (bufferField === undefined || callbackField === undefined) return null;
  return {
    readInto(socket, buffer, onRead) {
      const { _handle: handle } = socket as Internals;
      if (handle?.useUserBuffer === undefined) publicSocketIo.readInto(socket, buffer, onRead);
      else {
        Object.assign(socket, { [bufferField]: buffer, [callbackField]: onRead });
        handle.useUserBuffer(buffer);
      }
    },
    write(socket, bytes, size) {
      const written = writeAtOnce(socket, bytes, 0, size);
      if (written < size) publicSocketIo.write(socket, bytes.subarray(written), size - written);
    },
  };
}
