/** Access to the few C functions that Node does not expose: system calls, and its own OpenSSL. */
import { createRequire } from 'node:module';
import type * as Koffi from 'koffi';

type LibcFunction = ReturnType<Koffi.LibraryHandle['func']>;

/** Throws if koffi has no binary for this system. npm installs that as an optional dependency. */
export function loadKoffi(): typeof Koffi {
  return createRequire(import.meta.url)('koffi') as typeof Koffi;
}

/** Like `posixCall`, but null outside Linux: for functions whose constants or behaviour differ between systems. */
export function linuxCall(signature: string): LibcFunction | null {
  return process.platform === 'linux' ? posixCall(signature) : null;
}

/**
 * Returns a function of this process by its C signature, or null if it is missing or native code cannot be loaded. It
 * loads synchronously, because an engine's next step may depend on the call.
 */
export function posixCall(signature: string): LibcFunction | null {
  try {
    return loadKoffi().load(null).func(signature);
  } catch {
    return null;
  }
}
