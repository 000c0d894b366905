/** The systems on which a broker can run. Clients run on all. */
import { FlowbusError } from '../errors.js';
import { loadKoffi } from '../libc.js';

/** Throws UNSUPPORTED_SYSTEM unless the processes of a node can share memory here. */
export function checkSystem(): void {
  if (process.platform === 'win32') throw new FlowbusError('UNSUPPORTED_SYSTEM');
  try {
    loadKoffi();
  } catch (cause) {
    throw new FlowbusError(
      'UNSUPPORTED_SYSTEM',
      `The broker cannot load koffi's binary for ${process.platform}-${process.arch}. ` +
        'Install flowbus again on this machine, without --omit=optional.',
      { cause },
    );
  }
}
