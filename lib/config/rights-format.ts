/** Reads the rights file in a thread. A large file takes seconds to parse, and the primary must go on accepting. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { RightsFile } from '../security/rights-file.js';
import { type FileFormat, readAs } from './file-watcher.js';

export const RIGHTS_FORMAT: FileFormat<RightsFile> = {
  holds: 'rights',
  async parse(text) {
    const thread = new Worker(new URL('./rights-thread.js', import.meta.url), {
      workerData: text,
      // Some flags of the process, such as --input-type, would keep a thread from starting.
      execArgv: [],
    });
    const [file] = await once(thread, 'message');
    return file;
  },
};

/** Rejects with BAD_CONFIG. */
export function readRightsFile(path: string): Promise<RightsFile> {
  return readAs(path, RIGHTS_FORMAT);
}
