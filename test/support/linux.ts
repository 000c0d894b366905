/** Call this in a test or in a `before` hook. Other systems skip the tests, and their titles then say why. */
export function needsLinux(context: Mocha.Context, what: string): void {
  if (process.platform === 'linux') return;
  const running = context.runnable() as Mocha.Test | Mocha.Hook;
  const tests = running.type === 'test' ? [running] : running.parent!.tests;
  for (const test of tests) test.title += ` (needs Linux for ${what})`;
  context.skip();
}
