/** Workers in one Python process. Each line of its standard streams is a message in JSON. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import type { StartWorker, Tell } from './world.js';

const INTERPRETER = fileURLToPath(
  new URL('../../../lib/python/tests/replay_interpreter.py', import.meta.url),
);

export function pythonWorkers(url: string, python: string, checkout: string) {
  const env = { ...process.env, PYTHONPATH: `${checkout}/lib/python`, PYTHONDONTWRITEBYTECODE: '1' };
  const child = spawn(python, ['-u', INTERPRETER, url], { env, stdio: ['pipe', 'pipe', 'inherit'] });
  const exited = once(child, 'exit');
  const worlds = new Map<string, Tell>();
  const commands = new Map<string, () => void>();
  const send = (message: object) => child.stdin.writable && child.stdin.write(`${JSON.stringify(message)}\n`);
  createInterface(child.stdout).on('line', async (line) => {
    const { capability, ref, event } = JSON.parse(line);
    if (event === undefined) return commands.get(capability)!();
    const outcome = await worlds.get(capability)!(event);
    if (outcome !== undefined) send({ ref, outcome });
  });
  const command = (kind: 'start' | 'end', capability: string): Promise<void> =>
    new Promise((resolve, reject) => {
      commands.set(capability, resolve);
      exited.then(([code]) => reject(new Error(`Python has exited with ${code}.`)), reject);
      send({ kind, capability });
    });
  const startWorker: StartWorker = async (capability, tell) => {
    worlds.set(capability, tell);
    await command('start', capability);
    return () => command('end', capability);
  };
  const close = async (): Promise<void> => {
    child.stdin.end();
    await exited;
  };
  return { startWorker, close };
}
