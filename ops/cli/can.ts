import { buffer } from 'node:stream/consumers';
import type { Command } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import type { Explanation, Finding, Question } from '../../lib/security/explain.js';
import type { Identity } from '../../lib/security/identity.js';
import { namesIn } from '../../lib/security/name-offer.js';
import type { TokenClaims } from '../../lib/security/token.js';
import { CAPABILITY_PREFIX } from '../../lib/topics/topic.js';
import { textOfFile } from '../../lib/wire/text.js';
import { timeOf } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, refuseClientOptions } from './options.js';
import type { Output } from './output.js';
import { columns, escapeControl } from './text.js';

interface CanOptions extends ClientOptions {
  readonly rightsFile?: string;
  readonly agentToken?: string;
  readonly rightsClaim?: string;
}

const EXAMPLES = `
The actions are:
  publish <topic>
  subscribe <pattern>
  group <group> [pattern]
  send <agentId>, or send _capability.<name>
  capability <name>
  quota <name>
  resolve <capability>
  type <agentType>
  admin, admin read, or admin <pattern>

A running broker decides with its rights file, and with the token of the agent if that agent is connected.
Your own token needs admin "read". With --rights-file or --agent-token, the command needs no broker.
The exit code is 0 for yes, and 1 for no.

Examples:
  flowbus can worker-7 publish orders.new
  flowbus can worker-7 group ocr 'page.*'
  flowbus can worker-7 subscribe 'jobs.**' --rights-file rights.yaml
  flowbus can worker-7 admin read --agent-token - < worker-7.token
${EXIT_HELP}`;

async function askBroker(
  { agentId, action, subject, pattern }: Question,
  options: CanOptions,
): Promise<Explanation> {
  if (options.rightsClaim !== undefined)
    throw new FlowbusError('BAD_OPTION', '--rights-claim needs --agent-token: a broker uses its own setting');
  const query = new URLSearchParams({ agent: agentId, action, subject, pattern: pattern ?? '' });
  return new HttpClient(options).ask('GET', '/v1/can', query);
}

/** Reads a token without checking its signature or its expiry. */
async function identityIn(given: string, agent: string, rightsClaim?: string): Promise<Identity> {
  const [{ decodeJwt }, { identityOf }] = await Promise.all([
    import('jose'),
    import('../../lib/security/identity.js'),
  ]);
  const token = given === '-' ? textOfFile(await buffer(process.stdin)) : given;
  try {
    const claims = decodeJwt(token.trim()) as TokenClaims;
    // The broker's settings are unknown, so each name of the subject counts.
    return identityOf(claims, agent === claims.sub ? null : agent, {
      rightsClaim,
      manyAgents: agent.includes('~'),
    });
  } catch (error) {
    if (namesIn(error).length > 0)
      throw new FlowbusError('BAD_OPTION', '--agent-token: the token was made for another agent');
    const reason = error instanceof FlowbusError ? error.message : 'the token is malformed';
    throw new FlowbusError('BAD_OPTION', `--agent-token: ${reason}`);
  }
}

async function decideHere(question: Question, options: CanOptions): Promise<Explanation> {
  const [{ readRightsFile }, { explain, presumedIdentity }, { Rights }, { NO_RIGHTS_FILE }] =
    await Promise.all([
      import('../../lib/config/rights-format.js'),
      import('../../lib/security/explain.js'),
      import('../../lib/security/rights.js'),
      import('../../lib/security/rights-file.js'),
    ]);
  const { rightsFile, agentToken, rightsClaim } = options;
  const { agentId } = question;
  const rights = new Rights(
    agentToken === undefined ? presumedIdentity(agentId) : await identityIn(agentToken, agentId, rightsClaim),
    rightsFile === undefined ? NO_RIGHTS_FILE : await readRightsFile(rightsFile),
  );
  const decision = explain(rights, question, { get: () => null });
  return { ...decision, token: agentToken === undefined ? 'unknown' : 'given' };
}

function showFinding({ allows, rules }: Finding): string {
  return `${allows ? 'allows' : 'refuses'} (${rules.join(', ') || 'it has no rule for this'})`;
}

const WITHOUT_RIGHTS: Readonly<Record<Explanation['token'], string>> = {
  session: 'names no rights',
  given: 'names no rights',
  'not-required': 'not required by this broker',
  unknown: 'unknown, so only the rights file was checked',
};

/** One row for each source, and one for a fact that the answer could not use. */
function rowsOf(
  { findings, entries, token, revokedBefore, tokenSubject }: Explanation,
  question: Question,
  options: CanOptions,
): string[][] {
  const shown = (source: Finding['source']): string | undefined =>
    findings.filter((one) => one.source === source).map(showFinding)[0];
  const isHere = isDecidedHere(options);
  const withoutEntry = isHere && options.rightsFile === undefined ? 'not given' : 'no entry for this agent';
  const rows = [
    ['token', shown('token') ?? WITHOUT_RIGHTS[token]],
    ['rights file', shown('file') ?? withoutEntry],
  ];
  if (tokenSubject !== undefined) rows.unshift(['sub', tokenSubject]);
  if (entries !== undefined) rows.push(['entries', entries.join(', ')]);
  if (token === 'unknown')
    rows.push([
      'note',
      isHere ? 'give the token with --agent-token' : 'the broker found no session of this agent',
    ]);
  if (revokedBefore !== undefined)
    rows.push(['note', `its tokens from before ${timeOf(revokedBefore)} UTC are revoked`]);
  if (isHere && question.action === 'send' && !question.subject.startsWith(CAPABILITY_PREFIX))
    rows.push(['note', "only a broker knows the receiver's capabilities, which can change the answer"]);
  return rows;
}

function isDecidedHere({ rightsFile, agentToken }: CanOptions): boolean {
  return rightsFile !== undefined || agentToken !== undefined;
}

async function can(words: readonly string[], options: CanOptions, output: Output): Promise<Exit> {
  // Loaded lazily, because other commands do not need the rules.
  const { questionOf } = await import('../../lib/security/explain.js');
  const [agentId, action, subject = '', pattern = null] = words;
  const question = questionOf(agentId, action, subject, pattern);
  const answer = await (isDecidedHere(options) ? decideHere : askBroker)(question, options);
  if (options.json) output.line(JSON.stringify(answer));
  else {
    output.line(`${output.bold(answer.allowed ? 'yes' : 'no')}: ${escapeControl(answer.reason)}`);
    for (const line of columns(rowsOf(answer, question, options))) output.line(`  ${escapeControl(line)}`);
  }
  return answer.allowed ? Exit.ok : Exit.failed;
}

export function addCan(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('can')
    .summary('explain whether an agent may do something')
    .description('Say whether an agent may do something, and name the rules that decide it.')
    .argument('<agent>', 'agentId of the agent, or a subject such as an e-mail address')
    .argument('<action>', 'publish, subscribe, group, send, capability, quota, resolve, type or admin')
    .argument('[subject]', 'topic, pattern or name')
    .argument('[pattern]', 'pattern of the group')
    .option('--rights-file <path>', 'decide with this file, without a broker')
    .option(
      '--agent-token <token>',
      "decide with the agent's token, without a broker; - reads standard input",
    )
    .option('--rights-claim <claim>', 'the claim of --agent-token that holds its rights')
    .addHelpText('after', EXAMPLES)
    .action(async function () {
      const options = this.optsWithGlobals<CanOptions>();
      if (isDecidedHere(options)) refuseClientOptions(this, 'flowbus can without a broker');
      done(await can(this.args, options, output));
    });
}
