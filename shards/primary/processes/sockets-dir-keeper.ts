/**
 * Restores the sockets directory after a cleaner has removed it or its files. systemd-tmpfiles does that to old
 * files in /tmp, and RemoveIPC to all files in /dev/shm.
 *
 * Running workers keep their doorbells and tables open, and a new worker must open the very same ones. A deleted
 * file cannot get its name back. So the primary holds each file open too, and replaces a lost name with a
 * symbolic link to its descriptor (Linux, proc(5)). Sockets come back by themselves: see links/listener.ts.
 */
import {
  closeSync,
  constants,
  existsSync,
  lstatSync,
  mkdirSync,
  openSync,
  readdirSync,
  realpathSync,
  symlinkSync,
} from 'node:fs';
import { join } from 'node:path';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { OWNER_FILE, recordOwner } from './sockets-dir.js';

/** Running workers open some files by name, so the names must return without a fork too (ms). */
const CHECK_INTERVAL = 1000;

export class SocketsDirKeeper {
  readonly #directory: string;
  readonly #uid: number;
  readonly #log: NodeLog;
  /** Where other processes find the descriptors of this one. Null without /proc. */
  readonly #descriptors = existsSync('/proc/self/fd') ? realpathSync('/proc/self/fd') : null;
  /** The descriptors by file name. Each worker has a doorbell, and the node has a few tables. */
  readonly #held = new Map<string, number>();
  readonly #timer = setInterval(() => this.check(), CHECK_INTERVAL).unref();
  #isFailing = false;
  #isClosed = false;

  constructor(directory: string, log: NodeLog) {
    this.#directory = directory;
    this.#uid = lstatSync(directory).uid;
    this.#log = log;
  }

  /** Like `restore`, but logs the first of a row of failures. */
  check(): void {
    try {
      this.restore();
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing)
        this.#log.error({ err: error }, `${this.#directory} cannot be restored, so no worker can start`);
      this.#isFailing = true;
    }
  }

  /** Puts back what is missing, and holds the files that workers have created since. Throws if it cannot. */
  restore(): void {
    if (this.#isClosed) return;
    const directory = this.#directory;
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    // Any user may take a name in /tmp once it is free.
    if (lstatSync(directory).uid !== this.#uid)
      throw new Error(`${directory} was removed and now belongs to another user: restart the node`);
    const entries = readdirSync(directory, { withFileTypes: true });
    const names = new Set(entries.map(({ name }) => name));
    const lost = [OWNER_FILE, ...this.#held.keys()].filter((name) => !names.has(name));
    for (const name of lost) {
      if (name === OWNER_FILE) recordOwner(directory);
      else symlinkSync(`${this.#descriptors}/${this.#held.get(name)}`, join(directory, name));
    }
    if (lost.length > 0)
      this.#log.warn(
        { restored: lost },
        `another program removed files from ${directory}: they are restored`,
      );
    for (const entry of entries) if (entry.isFile() || entry.isFIFO()) this.#hold(entry.name);
  }

  /** Safe to call twice. */
  close(): void {
    this.#isClosed = true;
    clearInterval(this.#timer);
    for (const fd of this.#held.values()) closeSync(fd);
    this.#held.clear();
  }

  #hold(name: string): void {
    if (this.#descriptors === null || name === OWNER_FILE || this.#held.has(name)) return;
    this.#held.set(name, openSync(join(this.#directory, name), constants.O_RDWR | constants.O_NONBLOCK));
  }
}
