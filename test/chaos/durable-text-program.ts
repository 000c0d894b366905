/** A durable worker whose steps write text side by side, and inside each other. It kills itself in three attempts. */
import { connect, type RunningTask } from '../../lib/client/index.js';

async function handler(task: RunningTask): Promise<void> {
  const say = (name: string) => task.step(name, () => task.write(name));
  const dieIn = (attempt: number) => task.attempt === attempt && process.kill(process.pid, 'SIGKILL');
  await say('1');
  let begin = (): void => {};
  const beside = new Promise<void>((resolve) => (begin = resolve)).then(async () => {
    await task.step('beside', () => say('a').then(() => task.write('ä')));
    await task.write('-');
  });
  await task.step('long', async () => {
    await task.step(`silent ${task.attempt}`, () => {});
    await task.write('<');
    begin();
    await beside;
    dieIn(1);
    await say('b');
    dieIn(2);
    await task.write('>');
  });
  dieIn(3);
}

(await connect(process.argv[2])).work('text', handler, { durable: true });
