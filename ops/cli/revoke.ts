import { type Command, Option } from 'commander';
import { signingSecretOf } from '../../lib/config/secrets.js';
import { FlowbusError } from '../../lib/errors.js';
import {
  type RevocationPage,
  type RevocationResult,
  type RevocationSummary,
  revokedNameProblem,
} from '../../lib/security/revocations.js';
import { isSignerName, signerNameOf } from '../../lib/security/signer-names.js';
import { DEFAULT_LIMIT, type ListOptions, list, timeOf } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { parseCount } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

interface RevokeOptions extends ListOptions {
  readonly list?: boolean;
  readonly secretFile?: string;
}

const PATH = '/v1/revocations';

const EXAMPLES = `
All nodes close the agent's connections. They refuse its tokens that were issued until now, or that do not say
when (iat). A token that flowbus token makes afterwards is valid, and a provider's a minute later.
--secret-file ends the connections, schedules and links of a stolen secret. Give all nodes a new secret first.
Revoking needs a token with full admin rights.

Examples:
  flowbus revoke worker-7
  flowbus revoke system:serviceaccount:shop:worker
  flowbus revoke --secret-file secret.old
  flowbus revoke --list
${EXIT_HELP}`;

/** Whether the directory lacks the name, which may then be mistyped. The look-up fails if the caller revoked itself. */
function isUnlisted(client: HttpClient, name: string): Promise<boolean> {
  return client.ask<{ records: unknown[] }>('GET', '/v1/agents', new URLSearchParams({ id: name })).then(
    ({ records }) => records.length === 0,
    () => false,
  );
}

/** Only the name of the secret leaves this machine. Rejects with BAD_CONFIG. */
async function signerIn(path: string): Promise<string> {
  const { readAs } = await import('../../lib/config/file-watcher.js');
  const { parseSecret } = await import('../../lib/config/load.js');
  const parse = (text: string): string => parseSecret('authSecret', text, '--secret-file');
  return signerNameOf(signingSecretOf({ authSecret: await readAs(path, { holds: 'secret', parse }) })!);
}

async function revoke(name: string, options: RevokeOptions, output: Output): Promise<Exit> {
  const problem = revokedNameProblem(name);
  if (problem !== null) throw new FlowbusError('BAD_OPTION', `agent ${JSON.stringify(name)}: ${problem}`);
  const client = new HttpClient(options);
  const result = await client.ask<RevocationResult>('POST', `${PATH}/${encodeURIComponent(name)}`);
  if (options.json) {
    output.line(JSON.stringify({ event: 'revoked', ...result }));
    return Exit.ok;
  }
  const { issuedBefore, stored, missing } = result;
  output.line(
    isSignerName(name)
      ? 'revoked the secret, with the connections, schedules and links of its tokens'
      : `revoked the tokens of ${escapeControl(name)} from before ${timeOf(issuedBefore)} UTC`,
  );
  if (!isSignerName(name) && (await isUnlisted(client, name)))
    output.notice(
      'flowbus: the directory has no such agent; check the name, unless it is the sub of other agents, uses only HTTP, or is long gone',
    );
  if (!stored)
    output.notice('flowbus: this node has no data directory, so it forgets the revocation when it stops');
  if (missing.length > 0) {
    const nodes = missing.includes('*') ? 'the other nodes' : escapeControl(missing.join(', '));
    output.notice(`flowbus: not confirmed by ${nodes}: a node applies it once it is back, or upgraded`);
  }
  return Exit.ok;
}

function listAll(options: RevokeOptions, output: Output): Promise<Exit> {
  const listing = {
    what: 'revocations',
    path: PATH,
    query: new URLSearchParams(),
    itemsOf: (page: RevocationPage) => page.revocations,
    head: ['AGENT', 'ISSUED BEFORE (UTC)'],
    row: ({ agentId, issuedBefore }: RevocationSummary) => [agentId, timeOf(issuedBefore)],
  };
  return list(listing, options, output);
}

export function addRevoke(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('revoke')
    .summary('revoke the tokens of an agent')
    .description('Disconnect an agent, and refuse the tokens that it has now.')
    .argument('[agent]', 'an agentId, or a sub with all its agents')
    .option('--secret-file <path>', 'revoke all tokens that the secret in this file has signed')
    .option('--list', 'list the revocations instead')
    .addOption(
      new Option('--limit <number>', `list at most this many (default: ${DEFAULT_LIMIT})`).argParser(
        parseCount,
      ),
    )
    .addHelpText('after', EXAMPLES)
    .action(async (agent: string | undefined, _options: unknown, command: Command) => {
      const options = command.optsWithGlobals<RevokeOptions>();
      if (program.getOptionValueSource('agentId') === 'cli')
        throw new FlowbusError('BAD_OPTION', '--agent-id has no meaning here: write flowbus revoke <agent>');
      const { secretFile } = options;
      if ([agent, secretFile, options.list].filter((given) => given !== undefined).length !== 1)
        throw new FlowbusError(
          'BAD_OPTION',
          'give either an agent, as in flowbus revoke worker-7, or --list, or --secret-file',
        );
      const name = secretFile === undefined ? agent : await signerIn(secretFile);
      done(await (name === undefined ? listAll(options, output) : revoke(name, options, output)));
    });
}
