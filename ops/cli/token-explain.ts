/** `flowbus token explain`: the name and the rights that a token gets, or why it is refused. */
import { readFileSync } from 'node:fs';
import { buffer } from 'node:stream/consumers';
import { describe, FlowbusError } from '../../lib/errors.js';
import { completionIn } from '../../lib/security/name-offer.js';
import type { TokenReport } from '../../lib/security/token-report.js';
import { bareToken, claimsIn, headerIn } from '../../lib/security/token-text.js';
import { textOfFile } from '../../lib/wire/text.js';
import { timeOf } from './cluster-query.js';
import { Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { columns, escapeControl } from './text.js';

/** Decides as a broker does. Rejects with its refusal. */
export type Judge = (token: string, agentId: string | null) => Promise<TokenReport>;

const REFUSALS: readonly string[] = ['UNAUTHORIZED', 'TOKEN_REVOKED'];
const TIMES: readonly string[] = ['iat', 'nbf', 'exp'];
/** The last second that a Date can hold. */
const LAST_SECOND = 8.64e12;

/** The error does not quote `file`, because people paste the token itself there. */
async function tokenIn(file: string | undefined, { token }: ClientOptions): Promise<string> {
  if (file === undefined && (token || process.stdin.isTTY)) return token ?? '';
  try {
    return textOfFile(file === undefined || file === '-' ? await buffer(process.stdin) : readFileSync(file));
  } catch (error) {
    const reason = (error as NodeJS.ErrnoException).code ?? describe(error);
    throw new FlowbusError(
      'BAD_OPTION',
      `the file of the token cannot be read (${reason}); give a path, or - for standard input`,
    );
  }
}

export function brokerAsJudge(options: ClientOptions): Judge {
  return async (token, agentId) => {
    if (/[^!-~]/.test(token)) throw new FlowbusError('UNAUTHORIZED', 'the token is malformed');
    const client = new HttpClient({ ...options, token });
    const query = new URLSearchParams({ explain: 'true', ...(agentId !== null && { agent: agentId }) });
    return (await client.ask<{ token: TokenReport }>('GET', '/v1/whoami', query)).token;
  };
}

/** Like the SDKs, it follows a broker that completes the agentId with the digest of the subject. */
async function verdictOf(
  judge: Judge,
  token: string,
  agentId: string | null,
): Promise<TokenReport | FlowbusError> {
  try {
    return await judge(token, agentId);
  } catch (error) {
    if (!(error instanceof FlowbusError) || !REFUSALS.includes(error.code)) throw error;
    const completed = agentId === null ? undefined : completionIn(error, agentId);
    return completed === undefined ? error : verdictOf(judge, token, completed);
  }
}

function showClaim(name: string, value: unknown): string {
  if (TIMES.includes(name) && typeof value === 'number' && Math.abs(value) <= LAST_SECOND)
    return `${timeOf(value * 1000)} UTC`;
  return typeof value === 'string' ? value : JSON.stringify(value);
}

function rowsOf({ subject, name, grant, entries }: TokenReport): string[][] {
  return [
    ['subject', subject ?? 'none, because the broker needs no token'],
    ['name', name],
    ...(grant === null ? [] : [['rights claim', JSON.stringify(grant)]]),
    ...entries.map((entry) => [`entry ${entry.place}`, JSON.stringify(entry.grant)]),
    ...(grant !== null && entries.length > 0
      ? [['note', 'where the claim names rights, an entry must allow them too']]
      : []),
  ];
}

export async function explainToken(
  file: string | undefined,
  judge: Judge,
  options: ClientOptions,
  output: Output,
): Promise<Exit> {
  const token = bareToken(await tokenIn(file, options));
  if (token === '')
    throw new FlowbusError('BAD_OPTION', 'there is no token; give a file, standard input or FLOWBUS_TOKEN');
  const verdict = await verdictOf(judge, token, options.agentId ?? null);
  const isRefused = verdict instanceof FlowbusError;
  const [header, claims] = [headerIn(token), claimsIn(token)];
  if (options.json) {
    const outcome = isRefused ? { code: verdict.code, reason: verdict.message } : verdict;
    output.line(JSON.stringify({ accepted: !isRefused, ...outcome, header, claims }));
  } else {
    const show = (rows: string[][]): void => {
      for (const line of columns(rows.map((row) => row.map(escapeControl)))) output.line(`  ${line}`);
    };
    if (isRefused) output.line(`${output.bold('refused')}: ${escapeControl(verdict.message)}`);
    else {
      output.line(output.bold('accepted'));
      show(rowsOf(verdict));
    }
    const said = [header, claims].flatMap((part) => Object.entries(part));
    if (said.length > 0) output.line('The token says:');
    show(said.map(([name, value]) => [name, showClaim(name, value)]));
  }
  return isRefused ? Exit.failed : Exit.ok;
}
