/** Runs the command line of this process, and exits with its code. */
import { Exit } from './exit.js';
import { Output } from './output.js';
import { runCli } from './program.js';

// EPIPE means that the reader has seen enough, as in `flowbus sub … | head -1`. Errors of standard error are
// ignored.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  process.exit(error.code === 'EPIPE' ? Exit.ok : Exit.failed);
});
process.stderr.on('error', () => {});

process.exit(await runCli(process.argv.slice(2), new Output()));
