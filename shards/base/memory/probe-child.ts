/** The child of a probe: `node probe-child.js <file>`. Exits with 0 when its compare-and-swap worked. */
import { openSync } from 'node:fs';
import { mapFile } from './mmap.js';
import { PROBE_BYTES, PROBE_CHILD, PROBE_START } from './probe.js';

const words = new Int32Array(mapFile(openSync(process.argv[2], 'r+'), PROBE_BYTES));
process.exitCode = Atomics.compareExchange(words, 0, PROBE_START, PROBE_CHILD) === PROBE_START ? 0 : 1;
