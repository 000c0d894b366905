import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

/** The files below `dir` that contain the text. */
export function filesWith(text: string, dir: string): string[] {
  const has = (name: string): boolean => {
    try {
      return readFileSync(join(dir, name)).includes(text);
    } catch {
      // It is a folder, or compaction has just removed it.
      return false;
    }
  };
  // Closing the file `format` would release the lock of the node, which runs in this process.
  return readdirSync(dir, { recursive: true, encoding: 'utf8' }).filter(
    (name) => name !== 'format' && has(name),
  );
}
