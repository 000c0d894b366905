/** The operating systems on which a broker can run. Clients run on all. */
import { FlowbusError } from '../errors.js';

/** Throws UNSUPPORTED_SYSTEM on Windows, where Node.js lacks the Unix sockets that join a node's processes. */
export function checkSystem(): void {
  if (process.platform === 'win32') throw new FlowbusError('UNSUPPORTED_SYSTEM');
}
