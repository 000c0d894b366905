/** Ways to wait: for the next turn of the event loop, in which new input is read first, and for a promise with a time limit. */

/** Browsers wait 4 ms between timers that begin one another, and do not with messages. */
function byMessages(): (task: () => void) => void {
  const { port1, port2 } = new MessageChannel();
  const tasks: (() => void)[] = [];
  port1.onmessage = () => tasks.shift()?.();
  return (task) => {
    tasks.push(task);
    port2.postMessage(null);
  };
}

export const nextTurn: (task: () => void) => void =
  typeof setImmediate === 'function' ? setImmediate : byMessages();

/** Resolves with true when `work` resolves within `limit` milliseconds, and otherwise with false. Rejects when `work` does so in time. */
export function endsWithin(work: Promise<unknown>, limit: number): Promise<boolean> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, limit, false);
    work.then(() => resolve(true), reject).finally(() => clearTimeout(timer));
  });
}
