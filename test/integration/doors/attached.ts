/** Runs `flowbus attach` with the program of acp-agent.ts. */

import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Task } from '../../../lib/client/index.js';
import type { TurnResult } from '../../../ops/doors/attach/turn.js';
import { tempDir } from '../../support/temp-dir.js';
import { Run } from '../cli/run.js';
import type { Report } from './acp-agent.js';

const PROGRAM = fileURLToPath(new URL('./acp-agent.js', import.meta.url));

/** The folders of one worker. They outlast its restarts. */
export class Desk {
  readonly project = tempDir('project');
  readonly state = tempDir('state');
  /** The program's sessions, and the files that its steps wait for. */
  readonly own = tempDir('agent');
  readonly runs: Run[] = [];

  start(args: string[], abilities: string[], env: NodeJS.ProcessEnv): Run {
    const command = ['attach', ...args, '--', process.execPath, PROGRAM, this.own, ...abilities];
    const run = new Run(command, { XDG_STATE_HOME: this.state, ...env }, this.project);
    this.runs.push(run);
    return run;
  }

  async attach(args: string[], abilities: string[], env: NodeJS.ProcessEnv): Promise<Run> {
    const run = this.start(args, abilities, env);
    await run.until('worker', () => run.err.includes('working on'));
    return run;
  }

  release(file: string): void {
    writeFileSync(join(this.own, file), '');
  }
}

export async function resultOf(task: Task | Promise<Task>): Promise<TurnResult> {
  return (await (await task).result()).json();
}

export async function reportOf(task: Task | Promise<Task>): Promise<Report> {
  return JSON.parse((await resultOf(task)).text);
}

/** Resolves when the task has streamed its first text. */
export async function speaking(asked: Promise<Task>): Promise<Task> {
  const task = await asked;
  for await (const step of task) if (step.kind === 'text') break;
  return task;
}

/** An orphan stays a zombie in a container whose first process reaps none. */
export function hasEnded(pid: number): boolean {
  if (process.platform !== 'linux')
    return /^\s*(Z|$)/.test(
      spawnSync('/bin/ps', ['-o', 'state=', '-p', String(pid)], { encoding: 'utf8' }).stdout,
    );
  try {
    return readFileSync(`/proc/${pid}/stat`, 'latin1').includes(') Z ');
  } catch {
    return !existsSync(`/proc/${pid}`);
  }
}
