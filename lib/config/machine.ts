/** Tells this machine from the others of a cluster. */
import { hash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';

/**
 * Linux draws this id at each boot. So containers on one host share it, unlike their host names, and clones of one disk
 * image do not, unlike /etc/machine-id. Nothing stores the id, so it may change with a reboot.
 */
const BOOT_ID = '/proc/sys/kernel/random/boot_id';
const DIGITS = 8;

export function machineId(bootIdPath: string = BOOT_ID): string {
  return hash('sha256', readBootId(bootIdPath) || hostname(), 'hex').slice(0, DIGITS);
}

function readBootId(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    // macOS has no such file, and a sandbox may hide it.
    return '';
  }
}
