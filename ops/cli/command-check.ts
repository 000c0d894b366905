/**
 * Checks whether a shell command can run at all, so that a mistake fails at startup and not at every message.
 */
import { spawnSync } from 'node:child_process';
import { accessSync, closeSync, constants, existsSync, openSync, readSync, statSync } from 'node:fs';
import { basename } from 'node:path';
import { textOfFile } from '../../lib/wire/text.js';
import { CommandError, Exit } from './exit.js';
import { shellWord } from './text.js';

export interface ShellCommand {
  /** A command line for the shell. */
  readonly line: string;
  /** Further arguments, passed on unchanged. */
  readonly args: readonly string[];
}

/** Matches the command name, after any assignments. Does not match a name that another command computes. */
const FIRST_WORD =
  /^\s*(?:[A-Za-z_]\w*=(?:[^\s'"`$|&;<>()\\]|'[^']*'|"[^"`$]*")*\s+)*((?:[^\s'"`$|&;<>()\\]|\\.|'[^']*'|"(?:[^"`$\\]|\\.|\$(?!\())*"|\$(?!\())+)(?=$|[\s|&;<>])/;
/** The first line of a script fits in this many bytes. */
const HEAD_BYTES = 512;
/** The shell did not find the command, or could not run it. Scripts may exit with these codes, too. */
const NOT_RUN: ReadonlySet<number | null> = new Set([126, 127]);

interface Problem {
  readonly what: string;
  readonly remedy: string;
}

/** Expands `word` in the shell, and finds the command of that name. `place` is empty if there is none. */
function lookUp(word: string): { name: string; place: string } {
  const script = `printf '%s\\0%s' ${word} "$(command -v ${word})"`;
  const { stdout, error } = spawnSync('/bin/sh', ['-c', script], { encoding: 'utf8' });
  if (error !== undefined && 'code' in error && error.code === 'ENOENT')
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      `there is no /bin/sh to run ${word}`,
      'On Windows, run this command in WSL 2 or Docker.',
    );
  const [name, place = ''] = stdout.split('\0');
  return { name, place };
}

/** Returns the first line of a file, one character per byte. Returns '' for a binary file. */
function firstLineOf(path: string): string {
  const bytes = Buffer.alloc(HEAD_BYTES);
  const file = openSync(path, 'r');
  try {
    const head = bytes.toString('latin1', 0, readSync(file, bytes));
    return head.includes('\0') ? '' : head.split('\n', 1)[0];
  } finally {
    closeSync(file);
  }
}

function lineEndsProblem(path: string): Problem {
  return {
    what: `${path} has Windows line endings, which the interpreter cannot read`,
    remedy: `Convert it: sed -i 's/\\r$//' ${path}`,
  };
}

/** `#!/usr/bin/env -S node --inspect` → node */
function interpreterOf(line: string): string {
  const [program, ...words] = line.slice('#!'.length).trim().split(/\s+/);
  if (basename(program) !== 'env') return program;
  return words.find((word) => !word.startsWith('-') && !word.includes('=')) ?? program;
}

/** Returns why the system cannot run the file at `path`, or null if it can. */
function fileProblem(path: string): Problem | null {
  if (!existsSync(path)) return { what: `there is no ${path}`, remedy: 'Correct the path of the command.' };
  if (statSync(path).isDirectory())
    return { what: `${path} is a directory`, remedy: 'Name the file to run.' };
  try {
    accessSync(path, constants.X_OK);
  } catch {
    return { what: `${path} is not executable`, remedy: `Run: chmod +x ${path}` };
  }
  let line: string;
  try {
    line = firstLineOf(path);
  } catch {
    // A program can be executable without being readable.
    return null;
  }
  if (line.endsWith('\r')) return lineEndsProblem(path);
  if (!line.startsWith('#!') && textOfFile(Buffer.from(line, 'latin1')).startsWith('#!')) {
    const what = `${path} begins with a byte order mark, so the system does not see its first line`;
    return { what, remedy: `Remove it: sed -i '1s/^\\xef\\xbb\\xbf//' ${path}` };
  }
  if (!line.startsWith('#!')) return null;
  const interpreter = interpreterOf(line);
  if (lookUp(shellWord(interpreter)).place !== '') return null;
  return {
    what: `${path} needs ${interpreter}, which is not installed`,
    remedy: 'Install it, or correct the first line of the script.',
  };
}

/** Checks a script that is passed to an interpreter as an argument. */
function hasWindowsLineEnds(path: string): boolean {
  try {
    if (!statSync(path).isFile()) return false;
    const line = firstLineOf(path);
    return line.startsWith('#!') && line.endsWith('\r');
  } catch {
    return false;
  }
}

function problemOf({ line, args }: ShellCommand): Problem | null {
  const [, word] = FIRST_WORD.exec(line) ?? [];
  if (word !== undefined) {
    const { name, place } = lookUp(word);
    if (name.includes('/')) {
      const problem = fileProblem(name);
      if (problem !== null) return problem;
    } else if (place === '') {
      const remedy = existsSync(name) ? `Did you mean ./${name}?` : 'Install it, or correct its name.';
      return { what: `there is no command ${name === '' ? word : name}`, remedy };
    } else if (place.startsWith('/')) {
      const problem = fileProblem(place);
      if (problem !== null) return problem;
    }
  }
  const script = [...line.split(/\s+/), ...args].find(hasWindowsLineEnds);
  return script === undefined ? null : lineEndsProblem(script);
}

/** The first word is a line for the shell or the path of a file. The other words are its arguments. */
export function shellCommand([first, ...args]: readonly string[]): ShellCommand {
  return { line: existsSync(first) ? shellWord(first) : first, args };
}

/** Throws a CommandError when the command cannot run. */
export function checkCommand(command: ShellCommand): void {
  const problem = problemOf(command);
  if (problem !== null)
    throw new CommandError(Exit.usage, 'BAD_OPTION', `--exec: ${problem.what}`, problem.remedy);
}

/** Throws a CommandError when the program cannot run. `name` is not a line for the shell. */
export function checkProgram(name: string): void {
  const problem = problemOf({ line: shellWord(name), args: [] });
  if (problem !== null) throw new CommandError(Exit.usage, 'BAD_OPTION', problem.what, problem.remedy);
}

/** The error of a command that has ended with `code` because it can no longer run. Otherwise null. */
export function whyBroken(command: ShellCommand, code: number | null): unknown {
  try {
    if (NOT_RUN.has(code)) checkCommand(command);
    return null;
  } catch (error) {
    return error;
  }
}
