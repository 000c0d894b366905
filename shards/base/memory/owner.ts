/**
 * Identifies the process that owns a file on a shared file system. A process id is not enough: ids are
 * reused, and each container has its own. The start time and the pid namespace make it unique.
 */
import { readFileSync, statSync } from 'node:fs';

export interface Owner {
  pid: number;
  /** Clock ticks since boot (field 22 of /proc/<pid>/stat); 0 where there is no /proc. */
  start: number;
  /** The pid namespace: the inode of /proc/self/ns/pid, or 0 where there is none. */
  namespace: number;
}

/** Fields of /proc/<pid>/stat behind the command's closing bracket: state is field 3, start is field 22. */
const START_FIELD = 22 - 3;
/** A process that has ended and waits to be reaped. The init process of some containers never does that. */
const ZOMBIE = 'Z';

/** The start time of a process. 0 if it does not exist or is a zombie. */
function startOf(pid: number | 'self'): number {
  let stat: string;
  try {
    stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
  } catch {
    return 0;
  }
  // The command is in brackets and may itself hold spaces and brackets.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return fields[0] === ZOMBIE ? 0 : Number(fields[START_FIELD]) || 0;
}

function namespaceOfPids(): number {
  try {
    return statSync('/proc/self/ns/pid').ino;
  } catch {
    return 0;
  }
}

export function thisProcess(): Owner {
  return { pid: process.pid, start: startOf('self'), namespace: namespaceOfPids() };
}

/** Whether the owner has certainly ended. An owner in another namespace may be alive. */
export function isDead(owner: Owner): boolean {
  if (owner.namespace !== namespaceOfPids()) return false;
  try {
    process.kill(owner.pid, 0);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ESRCH') return true;
  }
  return startOf(owner.pid) !== owner.start;
}
