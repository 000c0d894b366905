/** A copy of some usage without the time of its calls, which differs from run to run. */
export function untimed(usage: unknown): unknown {
  return JSON.parse(JSON.stringify(usage, (name, value) => (name === 'ms' ? undefined : value)));
}
