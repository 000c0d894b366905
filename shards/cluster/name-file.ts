/** A list of names in a file of the data directory. */
import { readFileSync } from 'node:fs';
import { replacerOf } from '../../lib/flush.js';
import { list, text } from '../control/shape.js';

export class NameFile {
  /** The file lacks a change, or the disk has refused the last `save`. */
  isOutdated = false;
  readonly #path: string;
  readonly #replace: (text: string) => Promise<void>;

  constructor(path: string) {
    this.#path = path;
    this.#replace = replacerOf(path);
  }

  /** An unreadable file counts as empty. */
  read(): string[] {
    try {
      const names: unknown = JSON.parse(readFileSync(this.#path, 'utf8'));
      return list(text)(names) ? (names as string[]) : [];
    } catch {
      return [];
    }
  }

  async save(names: readonly string[]): Promise<void> {
    this.isOutdated = false;
    await this.#replace(JSON.stringify(names)).catch(() => {
      this.isOutdated = true;
    });
  }
}
