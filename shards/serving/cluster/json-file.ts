/** A small value in a file of the data directory. */
import { readFileSync } from 'node:fs';
import { replacerOf } from '../../../lib/flush.js';
import type { Check } from '../../live/control/shape.js';

export class JsonFile<T> {
  /** The file lacks a change, or the disk has refused the last `save`. */
  isOutdated = false;
  readonly #path: string;
  readonly #isValid: Check<T>;
  readonly #replace: (text: string) => Promise<void>;

  constructor(path: string, isValid: Check<T>) {
    this.#path = path;
    this.#isValid = isValid;
    this.#replace = replacerOf(path);
  }

  /** An unreadable file counts as missing. */
  read(): T | undefined {
    try {
      const value: unknown = JSON.parse(readFileSync(this.#path, 'utf8'));
      return this.#isValid(value) ? (value as T) : undefined;
    } catch {
      return undefined;
    }
  }

  async save(value: T): Promise<void> {
    this.isOutdated = false;
    await this.#replace(JSON.stringify(value)).catch(() => {
      this.isOutdated = true;
    });
  }
}
