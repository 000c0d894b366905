/** How a command ends: its exit code, and the one line that says why. */

import { CommanderError } from 'commander';
import { ConfigError } from '../../lib/config/problems.js';
import { removalOf } from '../../lib/config/removed.js';
import { ERRORS, type ErrorCode, FlowbusError } from '../../lib/errors.js';
import { escapeControl } from './text.js';

export const Exit = {
  ok: 0,
  failed: 1,
  /** Wrong arguments, options or configuration. */
  usage: 2,
  /** No broker could be reached, or it did not let this agent in. */
  unreachable: 3,
  timeout: 4,
  /** SIGINT or SIGTERM arrived before the command was done. Shells use the same code. */
  interrupted: 130,
} as const;
export type Exit = (typeof Exit)[keyof typeof Exit];

export const EXIT_HELP = `
Exit codes:
  0    success
  1    failure
  2    wrong arguments, options or configuration
  3    no broker could be reached, or it refused the token
  4    no answer in time
  130  interrupted before it was done`;

const USAGE: ReadonlySet<ErrorCode> = new Set([
  'BAD_OPTION',
  'BAD_CONFIG',
  'UNSAFE_LISTEN',
  'BAD_TOPIC',
  'BAD_PATTERN',
  'FORBIDDEN_TOPIC',
]);

/** A thrown value, explained for the user. */
export interface Failure {
  readonly exit: Exit;
  readonly code: string;
  readonly what: string;
  readonly remedy: string;
  /** The individual failures, if there are several. */
  readonly parts?: readonly Failure[];
}

const UNREACHABLE: ReadonlySet<ErrorCode> = new Set([
  'CONNECT_FAILED',
  'UNAUTHORIZED',
  'TOKEN_EXPIRED',
  'TOKEN_REVOKED',
]);

function exitOf(code: ErrorCode): Exit {
  if (USAGE.has(code)) return Exit.usage;
  if (UNREACHABLE.has(code)) return Exit.unreachable;
  return code === 'TIMEOUT' ? Exit.timeout : Exit.failed;
}

function line(text: string): string {
  return escapeControl(text.trim().replace(/\s*[\r\n]+\s*| {2,}/g, ' '));
}

/** Parses a message such as "error: unknown option '--shard'\n(Did you mean --shards?)". */
function usageFailure(error: CommanderError): Failure {
  const [first, hint] = error.message.replace(/^error: /, '').split('\n(');
  const guess = hint === undefined ? '' : `${hint.replace(/\)$/, '').replace(/^Did/, 'did')} `;
  const flag = /^unknown option '([\w-]+)/.exec(first)?.[1];
  const remedy = (flag && removalOf(flag)) ?? line(`${guess}see --help`);
  return { exit: Exit.usage, code: 'BAD_OPTION', what: line(first), remedy };
}

/** A failure of the command line itself, with a code or remedy that the bus's table of errors lacks. */
export class CommandError extends Error {
  readonly failure: Failure;

  constructor(exit: Exit, code: string, what: string, remedy: string) {
    super(what);
    this.failure = { exit, code, what, remedy };
  }
}

export function failureOf(error: unknown): Failure {
  if (error instanceof CommandError) return error.failure;
  if (error instanceof CommanderError) return usageFailure(error);
  if (error instanceof ConfigError) {
    const parts = error.problems.map(failureOf);
    return { ...parts[0], what: parts.map(({ what }) => what).join('; '), parts };
  }
  if (error instanceof FlowbusError) {
    const { summary, remedy } = ERRORS[error.code];
    // Many messages already end with the remedy, which the line prints separately.
    const what = line(error.message.replace(remedy, '')) || summary;
    return { exit: exitOf(error.code), code: error.code, what: what.replace(/\.(?=$| \()/, ''), remedy };
  }
  const code = error instanceof Error && 'code' in error ? String(error.code) : 'UNEXPECTED';
  const what = line(error instanceof Error ? error.message : String(error));
  return { exit: Exit.failed, code, what, remedy: 'Please report this with the command that you ran.' };
}

/** Formats `flowbus: <what> (<CODE>): <what to do>`, one line per part, or a single JSON object. */
export function failureLine(failure: Failure, json: boolean): string {
  const { code, what, remedy, parts } = failure;
  if (json) {
    const problems = parts?.map((part) => ({ code: part.code, message: part.what, remedy: part.remedy }));
    return JSON.stringify({ event: 'error', code, message: what, remedy, problems });
  }
  if (parts !== undefined) return parts.map((part) => failureLine(part, false)).join('\n');
  return `flowbus: ${what} (${code}): ${remedy}`;
}
