/**
 * After an admin has deleted tasks, each journal of the node and its archive must overwrite or drop what they had of them.
 * An empty file in their folders says so. It outlasts a restart, and a backup waits for it.
 */
import { existsSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const REQUESTED = 'erase';
/** A request gets this name when its work begins, so that a later one is not taken for done. */
const BEGUN = 'erasing';

/** The requests for one folder. If the disk fails, they stay. */
export class Erasure {
  readonly #requested: string;
  readonly #begun: string;
  #mayHaveBegun = true;

  constructor(dir: string) {
    this.#requested = join(dir, REQUESTED);
    this.#begun = join(dir, BEGUN);
  }

  get isOpen(): boolean {
    return existsSync(this.#requested) || existsSync(this.#begun);
  }

  /** Throws errors of the file system. */
  request(): void {
    writeFileSync(this.#requested, '', { mode: 0o600 });
  }

  /** Returns true once for each request, and for one that an earlier process has left unfinished. */
  begin(): boolean {
    const isLeftOver = this.#mayHaveBegun && existsSync(this.#begun);
    this.#mayHaveBegun = false;
    if (!existsSync(this.#requested)) return isLeftOver;
    try {
      renameSync(this.#requested, this.#begun);
      return true;
    } catch {
      return isLeftOver;
    }
  }

  end(): void {
    try {
      rmSync(this.#begun, { force: true });
    } catch {
      this.#mayHaveBegun = true;
    }
  }
}
