/** Reads facts about processes from Linux's /proc, and elsewhere from `ps`. */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';

/** Milliseconds per clock tick in `/proc/<pid>/stat`. */
const TICK = 10;
/** The primary waits at most this long for `ps` (ms). */
const PS_LIMIT = 2000;

/** Returns an empty string if the file cannot be read. */
function read(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    return '';
  }
}

interface Activity {
  /** The processor time that the process has used (ms). */
  cpuTime: number;
  /** Whether it is running or waiting for a core. */
  isRunnable: boolean;
}

/** Parses a state and a time from `ps`, such as "R+ 1:02.50" or "S 00:01:02". */
export function parseActivity(line: string): Activity {
  const [state, time = ''] = line.trim().split(/\s+/);
  const seconds = time.split(':').reduce((sum, part) => sum * 60 + Number(part), 0);
  return { cpuTime: seconds * 1000 || 0, isRunnable: state.startsWith('R') };
}

/** An unknown process has 0 and false. Outside Linux this waits for `ps`, so ask only about a starting engine. */
export function activityOf(pid: number | undefined): Activity {
  if (process.platform !== 'linux') {
    const args = ['-o', 'state=', '-o', 'time=', '-p', String(pid)];
    return parseActivity(spawnSync('/bin/ps', args, { encoding: 'utf8', timeout: PS_LIMIT }).stdout ?? '');
  }
  const stat = read(`/proc/${pid}/stat`);
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return { cpuTime: (Number(fields[11]) + Number(fields[12])) * TICK || 0, isRunnable: fields[0] === 'R' };
}

/** The limit on open files for this process and for each child. Infinity if it is unknown. */
export function maxOpenFiles(): number {
  return Number(/^Max open files +(\d+)/m.exec(read('/proc/self/limits'))?.[1] ?? Number.POSITIVE_INFINITY);
}

/** The bytes in memory that a process neither shares nor has read from a file. Null without /proc. */
export function privateMemoryOf(pid: number | undefined): number | null {
  const found = /^RssAnon:\s+(\d+)/m.exec(read(`/proc/${pid}/status`));
  return found && Number(found[1]) * 1024;
}
