import { hrtime } from 'node:process';

/** Milliseconds on a clock that all processes of the machine share. */
export function monotonic(): number {
  const t = hrtime();
  return t[0] * 1000 + t[1] / 1e6;
}
